# Everything that a service of `docker stack deploy` can say and the swarm can keep.
# external network outside
version: "3.12"
x-common: &common
  logging:
    driver: json-file
    options: {max-size: "1m", max-file: "3"}
services:
  web:
    <<: *common
    image: nginx:1.27
    entrypoint: /start "a b"
    command: ["-c", "x"]
    hostname: web-{{.Task.Slot}}
    working_dir: /srv
    user: "1000:1000"
    tty: true
    stdin_open: true
    read_only: true
    init: true
    stop_signal: SIGQUIT
    stop_grace_period: 1m30s
    environment: [A=1, COLOUR, "EMPTY=", UNKNOWN]
    env_file: ./web.env
    labels: {com.example.a: "1", com.example.b: text}
    extra_hosts: ["db:10.0.0.5", "other:10.0.0.6"]
    dns: [9.9.9.9]
    dns_search: example.com
    cap_add: [net_admin, CHOWN]
    cap_drop: [ALL]
    sysctls: {net.core.somaxconn: "1024"}
    ulimits:
      nofile: {soft: 1024, hard: 2048}
      nproc: 512
    healthcheck:
      test: curl -f http://localhost
      interval: 10s
      timeout: 2s
      retries: 4
      start_period: 20s
    ports:
      - "8080:80"
      - "9000-9002:9000-9002/udp"
      - target: 443
        published: 8443
        mode: host
        protocol: tcp
    volumes:
      - data:/data
      - /etc/hostname:/host:ro
      - /anonymous
      - {type: volume, source: named, target: /named, volume: {nocopy: true}}
      - {type: tmpfs, target: /tmp, tmpfs: {size: 1000000}}
      - {type: bind, source: /srv, target: /files, bind: {propagation: rslave}}
    networks:
      front: {aliases: [www]}
      outer:
    secrets:
      - token
      - {source: second, target: other, uid: "10", gid: "20", mode: 0400}
    configs:
      - {source: page, target: /page, mode: 0440}
    deploy:
      mode: replicated
      replicas: 3
      endpoint_mode: vip
      labels: [deploy=1]
      update_config:
        parallelism: 2
        delay: 10s
        failure_action: rollback
        monitor: 5s
        max_failure_ratio: 0.3
        order: start-first
      rollback_config: {parallelism: 0, order: stop-first}
      resources:
        limits: {cpus: "0.50", memory: 50M, pids: 100}
        reservations: {cpus: "0.25", memory: 20M}
      restart_policy: {condition: on-failure, delay: 5s, max_attempts: 3, window: 120s}
      placement:
        constraints: [node.role == manager]
        preferences: [{spread: node.labels.zone}]
        max_replicas_per_node: 2
  everywhere:
    image: agent
    restart: on-failure:4
    depends_on: [web]
    healthcheck: {disable: true}
    deploy: {mode: global}
  once:
    image: migrate
    restart: unless-stopped
    networks: [inner]
    deploy: {mode: replicated-job, replicas: 2}
networks:
  front:
    driver: overlay
    driver_opts: {com.docker.network.driver.mtu: "1400"}
    attachable: true
    labels: {zone: a}
  inner: {internal: true, name: hidden}
  outer: {external: true, name: outside}
volumes:
  data:
  named: {name: real-name, driver: local, driver_opts: {type: none, device: /srv, o: bind}}
secrets:
  token: {file: ./token}
  second: {file: ./page}
configs:
  page: {file: ./page, name: page-1}
