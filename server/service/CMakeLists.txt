paramo_library(server/service
  SOURCES checkpoint_sender.cc checkpoint_taker.cc coordinator_link.cc data_service.cc
    log_budget.cc push_pacer.cc storage_monitor.cc helpers.cc key_lists.cc
    memory_plan.cc peer_links.cc peer_service.cc plan.cc
    replica_io.cc replica_port.cc request.cc restart.cc server.cc
    section_access.cc server_gauges.cc server_log.cc server_storage.cc shard_host.cc stored_rows.cc
    commit_hints.cc log_replayer.cc replay_plan.cc startup_progress.cc startup_reporter.cc
  DEPS paramo::common_transport paramo::common_wire paramo::server_log
    paramo::server_shard paramo::server_store
  PRIVATE_DEPS paramo::common_config paramo::common_routing
    paramo::server_admin paramo::server_snapshot paramo::proto_grpc)
paramo_binary(paramo-server
  SOURCES server_main.cc
  DEPS paramo::server_service paramo::common_config)
