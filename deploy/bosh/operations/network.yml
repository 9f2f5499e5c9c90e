# A different network, with static IPs: -v network=db -v 'static_ips=[10.0.1.11, 10.0.1.12, 10.0.1.13]'
- type: replace
  path: /instance_groups/name=postgres/networks
  value:
    - name: ((network))
      static_ips: ((static_ips))
