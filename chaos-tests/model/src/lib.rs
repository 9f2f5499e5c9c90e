//! The model check: the lease and the rule of synchronous sets in small worlds, in every order of events. It is in `tests/model`.
