//! Exhaustive model checking of the lease and of synchronous sets in small configurations. The
//! models are in `tests/model`.
