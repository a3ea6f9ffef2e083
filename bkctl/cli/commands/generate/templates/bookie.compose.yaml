  @{name}:
    <<: *bookie
    hostname: @{name}
    command:
      [bookie, start, -j, /data/journal, -l, /data/ledgers, --set, bkctl.refuseStrangers=true,
       --set, bkctl.adminHost=0.0.0.0, --set, bkctl.adminTokens=/etc/bookkeeper-admin/tokens,
       --set, autoRecoveryDaemonEnabled=false, --advertised-address, @{name}]
    volumes: ["@{name}:/data", "admin:/etc/bookkeeper-admin:ro"]

