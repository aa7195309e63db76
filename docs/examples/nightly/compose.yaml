services:
  db:
    image: redis:8
    command: redis-server --appendonly yes --repl-diskless-sync-delay 0
    volumes: ["data:/data"]

  # Saves the database every night at 03:00, and keeps the files of the last 14 days.
  backup:
    image: redis:8
    command:
      - sh
      - -ec
      - |
        redis-cli -h db --rdb /backups/next.tmp > /dev/null
        mv /backups/next.tmp "/backups/$$(date +%F).rdb"
        find /backups -name '*.rdb' -mtime +14 -exec rm {} +
        echo "saved $$(date +%F).rdb"
    volumes: ["backups:/backups"]
    deploy:
      mode: replicated-job
      restart_policy: {condition: on-failure, max_attempts: 3}
    x-swarmlet:
      schedule: {cron: "0 3 * * *", time_zone: Europe/Berlin, overlap: forbid}

volumes:
  data:
  backups:
