# VM extensions from the cloud config, such as security groups: -v 'vm_extensions=[postgres]'
- type: replace
  path: /instance_groups/name=postgres/vm_extensions?
  value: ((vm_extensions))
