# Host volume for one member. `nomad volume create volume.hcl` creates it on a node that does not have one yet.
name      = "postgres"
type      = "host"
plugin_id = "mkdir"

capability {
  access_mode     = "single-node-single-writer"
  attachment_mode = "file-system"
}
