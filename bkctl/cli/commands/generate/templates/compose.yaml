# A cluster on one machine: ZooKeeper, @{count} bookies, and an autorecovery process.
#
#   docker compose up -d --build        in a checkout of bkctl's repository, which has this file and Dockerfile
#   docker compose run --rm bkctl health
#
# Clients run in containers on the same network and find bookies by container name. These names are also the
# bookie ids, so do not change them.

x-bkctl: &bkctl
  image: @{image}
  pull_policy: never  # the service `cluster` builds it
  environment: &environment
    BKCTL_METADATA_URI: @{uri}
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-bookie: &bookie
  <<: *bkctl
  environment: &admin
    <<: *environment
    BKCTL_CLIENT_CONF: /etc/bookkeeper-admin/client.conf
  depends_on:
    token: {condition: service_completed_successfully}
  restart: on-failure
  stop_grace_period: 5m
  mem_limit: @{memory_mib}m  # the bookie sizes its buffers by it
  ulimits:
    nofile: 524288
  healthcheck:
    test: [CMD, bkctl, bookie, probe, --live, --address, "127.0.0.1:3181"]
    interval: 30s
    timeout: 10s
    start_period: 10m

services:
  zookeeper:
    image: zookeeper:3.9
    restart: unless-stopped
    environment:
      ZOO_AUTOPURGE_PURGEINTERVAL: 24
    volumes: ["zookeeper-data:/data", "zookeeper-log:/datalog"]
    healthcheck:
      test: [CMD, zkServer.sh, status]
      interval: 5s
      timeout: 10s
      retries: 20

  cluster:  # initializes the cluster's metadata once
    <<: *bkctl
    build: .
    command: [cluster, init]
    depends_on:
      zookeeper: {condition: service_healthy}

  token:  # creates the token of the bookies' admin services once
    <<: *bkctl
    entrypoint:
      - sh
      - -ec
      - |
        cd /etc/bookkeeper-admin
        umask 077
        test -s token || python -c 'import secrets; print(secrets.token_hex(32))' > token
        test -s tokens || sed 's/^/admin: /' token > tokens
        test -s client.conf || echo bkctl.adminToken=/etc/bookkeeper-admin/token > client.conf
    volumes: ["admin:/etc/bookkeeper-admin"]
    depends_on:
      cluster: {condition: service_completed_successfully}

@{bookies}
  autorecovery:
    <<: *bkctl
    command: [autorecovery, start]
    depends_on:
      cluster: {condition: service_completed_successfully}
    restart: on-failure

  bkctl:  # for commands: docker compose run --rm bkctl ledger list
    <<: *bkctl
    profiles: [commands]
    environment: *admin
    volumes:
      - bkctl-home:/data  # keeps the records of `bkctl undo` when the container is removed
      - admin:/etc/bookkeeper-admin:ro

volumes:
  zookeeper-data:
  zookeeper-log:
  bkctl-home:
  admin:
@{volumes}
