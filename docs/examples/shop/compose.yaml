services:
  web:
    build: .
    init: true
    ports: ["8080:80"]
    depends_on:
      db: {condition: service_healthy}
    deploy:
      replicas: 3
      update_config: {order: start-first}

  db:
    image: redis:8
    command: redis-server --appendonly yes --appendfsync always
    volumes: ["orders:/data"]
    healthcheck:
      test: redis-cli ping
      interval: 2s
    deploy:
      placement:
        constraints: ["node.labels.disk==ssd"]

volumes:
  orders:
