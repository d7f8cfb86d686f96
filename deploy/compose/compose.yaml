# Three nodes, a MySQL source and a replica on one machine: a demonstration, not for production. See README.md.
name: kingbus

x-node: &node
  image: kingbus:0.7.0
  # Only node-1 builds the image, because Docker can fail when several services export one tag at the same time.
  pull_policy: never
  restart: unless-stopped
  depends_on:
    source:
      condition: service_healthy
  stop_grace_period: 60s
  read_only: true
  tmpfs:
    - /tmp
  cap_drop:
    - ALL
  security_opt:
    - no-new-privileges:true
  healthcheck:
    # Check only liveness: a node is not ready until the cluster is bootstrapped (README.md).
    test: ["CMD", "python", "-c", "import urllib.request as u; u.urlopen('http://127.0.0.1:8080/livez', timeout=5)"]
    interval: 2s
    timeout: 6s
    retries: 30

services:
  source:
    image: ${MYSQL_IMAGE:-mysql:9}
    command:
      - --server-id=1
      - --gtid-mode=ON
      - --enforce-gtid-consistency=ON
      - --log-bin=binlog
    environment:
      MYSQL_ROOT_PASSWORD: root
    volumes:
      - ./source:/docker-entrypoint-initdb.d:ro
      - source:/var/lib/mysql
    ports:
      - "127.0.0.1:3306:3306"
    healthcheck:
      # Use TCP, on which the temporary server that runs the initialization does not listen.
      test: ["CMD", "mysqladmin", "ping", "--host=127.0.0.1", "--user=root", "--password=root", "--silent"]
      interval: 2s
      timeout: 5s
      retries: 60

  node-1:
    <<: *node
    build:
      context: ../..
    environment:
      KINGBUS_NODE__NAME: node-1
      KINGBUS_RAFT__ADVERTISE: node-1:7401
      KINGBUS_ADMIN_TOKEN_FILE: /etc/kingbus/admin-token
    volumes:
      - ./node:/etc/kingbus:ro
      - node-1:/var/lib/kingbus
      - source:/var/lib/source:ro
    ports:
      - "127.0.0.1:3316:3306"
      - "127.0.0.1:8081:8080"

  node-2:
    <<: *node
    environment:
      KINGBUS_NODE__NAME: node-2
      KINGBUS_RAFT__ADVERTISE: node-2:7401
      KINGBUS_ADMIN_TOKEN_FILE: /etc/kingbus/admin-token
    volumes:
      - ./node:/etc/kingbus:ro
      - node-2:/var/lib/kingbus
      - source:/var/lib/source:ro
    ports:
      - "127.0.0.1:3326:3306"
      - "127.0.0.1:8082:8080"

  node-3:
    <<: *node
    environment:
      KINGBUS_NODE__NAME: node-3
      KINGBUS_RAFT__ADVERTISE: node-3:7401
      KINGBUS_ADMIN_TOKEN_FILE: /etc/kingbus/admin-token
    volumes:
      - ./node:/etc/kingbus:ro
      - node-3:/var/lib/kingbus
      - source:/var/lib/source:ro
    ports:
      - "127.0.0.1:3336:3306"
      - "127.0.0.1:8083:8080"

volumes:
  source:
  node-1:
  node-2:
  node-3:
