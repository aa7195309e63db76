# What community.docker asks of the daemon. What is made is made twice: the second time nothing may change.
- hosts: localhost
  gather_facts: false
  module_defaults:
    community.docker.docker_container: {image: busybox}
  tasks:
    - name: network
      loop: [1, 2]
      register: made
      failed_when: &steady made is failed or (item == 2 and made is changed)
      community.docker.docker_network:
        name: net
        ipam_config: [{subnet: 192.0.2.0/24, gateway: 192.0.2.1}]
        driver_options: {com.docker.network.bridge.name: br-net}
        labels: {a: b}
    - name: container
      loop: [1, 2]
      register: made
      failed_when: *steady
      community.docker.docker_container:
        name: box
        command: [sh, -c, "echo hello; exec sleep 1000"]
        env: {A: "1", B: two words}
        labels: {c: d}
        networks: [{name: net, ipv4_address: 192.0.2.5, aliases: [web]}]
        published_ports: ["8080:80", "127.0.0.1:8081:81/udp", "9000-9002:9000-9002"]
        exposed_ports: ["7000"]
        volumes: ["vol:/data", "/etc:/hostetc:ro"]
        mounts: [{type: tmpfs, target: /scratch, tmpfs_size: 1M, tmpfs_mode: "1777"}]
        tmpfs: ["/run:size=1m"]
        restart_policy: on-failure
        restart_retries: 3
        memory: 64M
        memory_swap: 64M
        memory_reservation: 32M
        cpus: 0.5
        cpu_shares: 100
        capabilities: [NET_ADMIN]
        cap_drop: [MKNOD]
        hostname: boxhost
        domainname: example.com
        dns_servers: [192.0.2.99]
        dns_search_domains: [example.com]
        dns_opts: ["ndots:2"]
        etc_hosts: {other: 192.0.2.77}
        groups: ["33"]
        healthcheck: {test: [CMD, "true"], interval: 5s, timeout: 2s, retries: 2, start_period: 1s}
        init: true
        ipc_mode: private
        log_driver: json-file
        log_options: {max-size: 1m}
        oom_score_adj: 10
        pids_limit: 100
        read_only: true
        security_opts: [no-new-privileges]
        shm_size: 8M
        stop_signal: SIGKILL
        stop_timeout: 2
        sysctls: {net.ipv4.ip_forward: "1"}
        ulimits: ["nofile:100:200"]
        user: "0"
        working_dir: /tmp
        devices: ["/dev/null:/dev/mynull:rwm"]
        tty: true
        interactive: true
    - {community.docker.docker_container: {name: box, memory: 96M, memory_swap: 96M}, register: updated}
    - {community.docker.docker_container_exec: {container: box, argv: [cat], stdin: typed}, register: said}
    - name: file
      loop: [1, 2]
      register: made
      failed_when: *steady
      community.docker.docker_container_copy_into: {container: box, container_path: /data/x, content: words, mode: "0600"}
    - {community.docker.docker_container: {name: box, state: absent}}
    - {community.docker.docker_network: {name: net, state: absent}}
    - {community.docker.docker_volume: {name: kept, labels: {keep: "1"}}}
    - name: prune
      register: pruned
      community.docker.docker_prune: {volumes: true, volumes_filters: {all: true, "label!": keep}}
    - {community.docker.docker_host_info: {volumes: true, disk_usage: true}, register: host}
    - {community.docker.docker_swarm: {advertise_addr: eth0}}
    - {community.docker.docker_secret: {name: sec, data: hush}}
    - {community.docker.docker_network: {name: over, driver: overlay}}
    - name: service
      loop: [1, 2]
      register: made
      failed_when: *steady
      community.docker.docker_swarm_service:
        name: svc
        image: busybox
        command: [sleep]
        args: ["1000"]
        env: {A: "1"}
        networks: [{name: over, aliases: [other]}]
        publish: [{published_port: 8088, target_port: 80, mode: ingress, protocol: tcp}]
        mounts:
          - {source: data, target: /data, type: volume}
          - {source: /etc, target: /hostetc, type: bind, readonly: true}
          - {type: tmpfs, target: /t, tmpfs_size: 1M}
        secrets: [{secret_name: sec, mode: "0400"}]
        labels: {a: b}
        container_labels: {c: d}
        limits: {cpus: 0.5, memory: 64M}
        reservations: {cpus: 0.1, memory: 16M}
        restart_config: {condition: on-failure, delay: 1s, max_attempts: 3, window: 20s}
        update_config: {parallelism: 2, delay: 1s, order: start-first, failure_action: rollback, monitor: 1s}
        logging: {driver: json-file, options: {max-size: 1m}}
        healthcheck: {test: [CMD, "true"], interval: 5s, timeout: 2s, retries: 2, start_period: 1s}
        placement: {constraints: [node.role == manager], replicas_max_per_node: 2}
        hosts: {some: 192.0.2.7}
        dns: [192.0.2.99]
        stop_grace_period: 1s
        stop_signal: SIGKILL
        user: "0"
        working_dir: /tmp
        init: true
        read_only: true
        cap_add: [NET_ADMIN]
        sysctls: {net.ipv4.ip_forward: "1"}
    - {community.docker.docker_swarm_service: {name: svc, state: absent}}
    - {community.docker.docker_swarm: {state: absent, force: true}}
    - assert:
        quiet: true
        that:
          - said.stdout == 'typed'
          - updated.container.HostConfig.Memory == 100663296
          - pruned.volumes == ['vol']
          - host.volumes | map(attribute='Name') | list == ['kept']
