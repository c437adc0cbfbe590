paramo_library(server/replication
  SOURCES message.cc replica.cc replica_ack.cc replica_append.cc
          replica_backup.cc replica_membership.cc replica_progress.cc
          replica_evidence.cc replica_takeover.cc tail.cc
  DEPS paramo::server_log paramo::common_base paramo::common_mem
  PRIVATE_DEPS paramo::common_hash paramo::common_routing paramo::common_wire)
