# A PostgreSQL cluster of three members, each on a node of its own: deploy/nomad/README.md

variable "image" {
  type        = string
  description = "pgha/postgres image, with a tag, in a registry that the nodes can pull from"
}

variable "members" {
  type        = number
  default     = 3
  description = "number of members; should be odd"
}

variable "nodes" {
  type        = list(string)
  default     = []
  description = "without Consul: the addresses of the nodes that have a volume"
}

variable "settings" {
  type        = string
  default     = ""
  description = "settings of a new cluster, as in PGHA_INITIAL"
}

locals {
  provider = length(var.nodes) == 0 ? "consul" : "nomad"
  discover = length(var.nodes) == 0 ? "postgres-members.service.consul" : "members"
}

job "postgres" {
  group "postgres" {
    count = var.members

    constraint {
      operator = "distinct_hosts"
      value    = "true"
    }

    # Keep each member on the node that has its data, even while that node is down.
    volume "data" {
      type            = "host"
      source          = "postgres"
      sticky          = true
      access_mode     = "single-node-single-writer"
      attachment_mode = "file-system"
    }

    # Host networking: these ports must be free on the node.
    network {
      mode = "host"
      port "write" { static = 5432 }
      port "read" { static = 7432 }
      port "http" { static = 8008 }
      port "members" { static = 7400 }
      port "postgres" { static = 5433 }
    }

    # Update one member at a time, and wait until it is streaming.
    update {
      max_parallel      = 1
      health_check      = "checks"
      min_healthy_time  = "10s"
      healthy_deadline  = "1h"
      progress_deadline = "2h"
    }

    # Keep a member running while its node is disconnected from Nomad. The members elect the primary themselves.
    disconnect {
      lost_after = "168h"
      replace    = false
    }

    restart {
      attempts = 5
      interval = "1m"
      delay    = "5s"
      mode     = "delay"
    }

    # Every member that is ready routes to the primary.
    service {
      provider = local.provider
      name     = "postgres"
      port     = "write"
      check {
        type     = "http"
        port     = "http"
        path     = "/readiness"
        interval = "5s"
        timeout  = "2s"
      }
    }

    service {
      provider = local.provider
      name     = "postgres-read"
      port     = "read"
      check {
        type     = "http"
        port     = "http"
        path     = "/read-only"
        interval = "5s"
        timeout  = "2s"
      }
    }

    # Used for discovery. It has no check, because members must discover each other before they are ready.
    service {
      provider = local.provider
      name     = "postgres-members"
      port     = "members"
    }

    task "postgres" {
      driver       = "docker"
      kill_timeout = "30s"

      config {
        image        = var.image
        network_mode = "host"
        shm_size     = 268435456
        extra_hosts  = [for node in var.nodes : "members:${node}"]
        # args = ["-c", "shared_buffers=1GB"]
      }

      volume_mount {
        volume      = "data"
        destination = "/var/lib/postgresql/data"
      }

      env {
        PGHA_NAME     = "${node.unique.name}"
        PGHA_DISCOVER = "${local.discover}:7400"
        PGHA_EXPECT   = var.members
        PGHA_INITIAL  = var.settings

        POSTGRES_PASSWORD_FILE = "${NOMAD_SECRETS_DIR}/password"
      }

      # Pass the password as a file. In a variable, Nomad would treat `#` as a comment and strip quotes.
      template {
        destination = "secrets/password"
        change_mode = "noop"
        data        = "{{ with nomadVar \"nomad/jobs/postgres\" }}{{ .password }}{{ end }}"
      }

      template {
        destination = "secrets/env"
        env         = true
        change_mode = "noop"
        data        = "PGHA_SECRET={{ with nomadVar \"nomad/jobs/postgres\" }}{{ .secret }}{{ end }}"
      }

      resources {
        cpu    = 1000
        memory = 2048
      }
    }
  }
}
