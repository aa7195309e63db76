services:
  web:
    image: busybox
    command: httpd -f -h /srv
    ports: ["8080:80"]
    networks: [front]
    environment: {COLOUR: red}
    secrets: [token]
    configs: [{source: page, target: /srv/index.html}]
    stop_grace_period: 1s
    depends_on: [db]
    deploy:
      replicas: 2
      update_config: {parallelism: 2, monitor: 1s}
      resources: {limits: {memory: 32M, cpus: "0.5"}}
  db:
    image: busybox
    command: ["sleep", "100000"]
    networks: {front: {aliases: [database]}}
    volumes: ["data:/data"]
    stop_grace_period: 1s
    deploy: {placement: {constraints: [node.role==manager]}}
networks: {front: {}}
volumes: {data: {}}
secrets: {token: {file: ./token}}
configs: {page: {file: ./page}}
