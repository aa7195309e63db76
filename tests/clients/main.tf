# What Terraform's provider for Docker can ask for: see terraform.sh.
terraform {
  required_providers {
    docker = { source = "registry.terraform.io/hashicorp/docker" }
  }
}
variable "architecture" {}
variable "word" { default = "one" }
resource "docker_image" "built" {
  name = "localhost:5000/built:1"
  build {
    context    = "context"
    build_args = { A = "b" }
    label      = { a = "b" }
  }
}
resource "docker_registry_image" "pushed" {
  name                 = docker_image.built.name
  insecure_skip_verify = true
  keep_remotely        = true
  auth_config {
    address  = "http://localhost:5000"
    username = "swarmlet"
    password = jsondecode(file("/run/swarmlet/registry-auth.json")).auths["localhost:5000"].password
  }
}
resource "docker_tag" "tag" {
  source_image = docker_image.built.name
  target_image = "other:2"
}
resource "docker_network" "plain" { name = "plain" }
resource "docker_network" "yard" {
  name = "yard"
  ipv6 = true
  ipam_config {
    subnet      = "10.66.0.0/24"
    gateway     = "10.66.0.1"
    ip_range    = "10.66.0.128/25"
    aux_address = { printer = "10.66.0.9" }
  }
  ipam_config {
    subnet  = "fd66::/64"
    gateway = "fd66::1"
  }
  labels {
    label = "a"
    value = "b"
  }
}
resource "docker_network" "shop" {
  name         = "shop"
  driver       = "overlay"
  attachable   = true
  ipam_options = { a = "b" }
}
resource "docker_volume" "data" { name = "data" }
resource "docker_volume" "fast" {
  name        = "fast"
  driver_opts = { type = "tmpfs", device = "tmpfs" }
}
resource "docker_container" "plain" {
  name  = "plain"
  image = docker_image.built.image_id
}
resource "docker_container" "job" {
  name     = "job"
  image    = docker_image.built.image_id
  command  = ["echo", "done"]
  must_run = false
  attach   = true
  logs     = true
}
resource "docker_container" "full" {
  name            = "full"
  image           = docker_image.built.image_id
  entrypoint      = ["httpd"]
  command         = ["-f"]
  user            = "7:7"
  working_dir     = "/tmp"
  hostname        = "box"
  domainname      = "plant"
  env             = ["A=${var.word}"]
  restart         = "on-failure"
  max_retry_count = 3
  memory          = 64
  memory_swap     = 128
  cpu_shares      = 200
  cpu_set         = "0"
  shm_size        = 32
  init            = true
  dns             = ["10.66.0.53"]
  dns_opts        = ["ndots:2"]
  dns_search      = ["plant"]
  group_add       = ["9"]
  sysctls         = { "net.core.somaxconn" = "99" }
  tmpfs           = { "/scratch" = "size=1m" }
  security_opts   = ["no-new-privileges:true", "label=disable"]
  stop_signal     = "SIGKILL"
  stop_timeout    = 1
  log_driver      = "json-file"
  log_opts        = { max-size = "1m" }
  wait            = true
  capabilities {
    add  = ["CAP_NET_ADMIN"]
    drop = ["CAP_MKNOD"]
  }
  host {
    host = "db"
    ip   = "10.66.0.5"
  }
  ulimit {
    name = "nofile"
    soft = 100
    hard = 200
  }
  devices {
    host_path      = "/dev/full"
    container_path = "/dev/mine"
    permissions    = "rw"
  }
  ports { # in the order in which the provider reads them back
    internal = 53
    protocol = "udp"
  }
  ports {
    internal = 80
    external = 8080
  }
  volumes {
    volume_name    = docker_volume.data.name
    container_path = "/data"
  }
  mounts {
    type   = "volume"
    source = docker_volume.fast.name
    target = "/fast"
  }
  mounts {
    type      = "bind"
    source    = "/usr/share"
    target    = "/share"
    read_only = true
  }
  upload {
    content = "hello"
    file    = "/etc/mine/greeting"
  }
  networks_advanced {
    name         = docker_network.yard.name
    aliases      = ["web"]
    ipv4_address = "10.66.0.20"
  }
  networks_advanced { name = docker_network.shop.name }
  healthcheck {
    test     = ["CMD", "true"]
    interval = "1s"
  }
}
resource "docker_secret" "token" {
  name = "token"
  data = base64encode("hush")
}
resource "docker_config" "site" {
  name = "site"
  data = base64encode("text")
}
resource "docker_service" "full" {
  name = "full"
  task_spec {
    container_spec {
      image             = "${docker_image.built.name}@${docker_registry_image.pushed.sha256_digest}"
      command           = ["httpd"]
      args              = ["-f"]
      hostname          = "box"
      env               = { A = var.word }
      dir               = "/tmp"
      user              = "root"
      groups            = ["9"]
      read_only         = true
      stop_signal       = "SIGKILL"
      stop_grace_period = "30s" # also how long the provider waits for a task to end
      sysctl            = { "net.core.somaxconn" = "99" }
      cap_add           = ["CAP_NET_ADMIN"]
      labels {
        label = "a"
        value = "b"
      }
      mounts {
        type   = "volume"
        source = docker_volume.data.name
        target = "/data"
        volume_options { no_copy = true }
      }
      mounts {
        type   = "tmpfs"
        target = "/t"
        tmpfs_options { size_bytes = 1000000 }
      }
      healthcheck {
        test     = ["CMD", "true"]
        interval = "1s"
        timeout  = "30s"
        retries  = 2
      }
      hosts {
        host = "db"
        ip   = "10.66.0.5"
      }
      dns_config { nameservers = ["10.66.0.53"] }
      secrets {
        secret_id   = docker_secret.token.id
        secret_name = docker_secret.token.name
        file_name   = "/run/secrets/token"
      }
      configs {
        config_id   = docker_config.site.id
        config_name = docker_config.site.name
        file_name   = "/site"
      }
    }
    resources {
      limits { memory_bytes = 67108864 }
      reservation { nano_cpus = 1000000 }
    }
    restart_policy {
      condition    = "on-failure"
      delay        = "3s"
      max_attempts = 4
      window       = "10s"
    }
    placement {
      constraints  = ["node.role==manager"]
      prefs        = ["spread=node.role.manager"]
      max_replicas = 3
      platforms {
        architecture = var.architecture
        os           = "linux"
      }
    }
    runtime = "container"
    networks_advanced { id = docker_network.shop.id }
    log_driver {
      name    = "json-file"
      options = { max-size = "1m" }
    }
  }
  mode {
    replicated { replicas = 2 }
  }
  update_config {
    parallelism       = 2
    delay             = "1s"
    failure_action    = "pause"
    monitor           = "1s"
    max_failure_ratio = "0.1"
    order             = "start-first"
  }
  rollback_config { parallelism = 2 }
  endpoint_spec {
    ports {
      name           = "web"
      target_port    = 80
      published_port = 8081
    }
  }
  converge_config {
    delay   = "1s"
    timeout = "1m"
  }
}
resource "docker_config" "rotated" {
  name = "rotated-${var.word}"
  data = base64encode(var.word)
  lifecycle { create_before_destroy = true }
}
resource "docker_service" "bare" {
  name = "bare"
  task_spec {
    container_spec {
      image = "${docker_image.built.name}@${docker_registry_image.pushed.sha256_digest}"
      configs {
        config_id   = docker_config.rotated.id
        config_name = docker_config.rotated.name
        file_name   = "/rotated"
      }
    }
  }
}
resource "docker_service" "worded" { # as the daemon would not say it itself
  name = "worded"
  task_spec {
    container_spec {
      image = "${docker_image.built.name}@${docker_registry_image.pushed.sha256_digest}"
      privileges {
        se_linux_context { disable = true }
      }
      mounts {
        type   = "volume"
        source = "unused"
        target = "/data/"
        volume_options { no_copy = false }
      }
    }
    resources {
      reservation {
        generic_resources { named_resources_spec = ["gpu=one"] }
      }
    }
    restart_policy {
      condition = "any"
      delay     = "0s"
      window    = "0s"
    }
    placement {
      platforms {
        architecture = "x86_64"
        os           = "linux"
      }
    }
  }
  mode {
    replicated { replicas = 0 }
  }
  update_config {}
  rollback_config { monitor = "0s" }
}
data "docker_network" "yard" { name = docker_network.yard.name }
data "docker_image" "base" { name = "busybox" }
data "docker_logs" "job" { name = docker_container.job.name }
output "said" { value = docker_container.job.container_logs }
