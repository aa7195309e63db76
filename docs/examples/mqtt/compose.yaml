services:
  broker:
    image: eclipse-mosquitto:2
    command:
      - sh
      - -ec
      - |
        mosquitto_passwd -b -c /tmp/passwords site "$$(cat /run/secrets/password)"
        chown mosquitto /tmp/passwords
        exec mosquitto -c /etc/mosquitto.conf
    ports: ["1883:1883"]
    configs:
      - {source: broker, target: /etc/mosquitto.conf}
    secrets: [password]
    volumes: ["messages:/mosquitto/data"]

  # One on each node. Replace the load average with a reading of your own device.
  sensor:
    image: eclipse-mosquitto:2
    init: true
    command:
      - sh
      - -c
      - |
        while sleep 2; do
          mosquitto_pub -h broker -u site -P "$$(cat /run/secrets/password)" \
            -t "site/$$NODE/load" -m "$$(cut -d ' ' -f 1 /proc/loadavg)" --retain
        done
    environment:
      NODE: "{{.Node.Hostname}}"
    secrets: [password]
    deploy:
      mode: global

configs:
  broker: {file: ./mosquitto.conf}

secrets:
  password: {file: ./password}

volumes:
  messages:
