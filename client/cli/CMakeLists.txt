# Everything of `paramo` but main, so that its parts can be tested.
paramo_library(client/cli COLD
  SOURCES
    cluster_health.cc commands.cc describe.cc interrupt.cc memory_records.cc pending_moves.cc output.cc
    commands/bench.cc commands/config_show.cc commands/dev.cc commands/doctor.cc
    commands/doctor_etcd.cc commands/drain.cc commands/server_argument.cc commands/gradient_spec.cc
    commands/neighbours.cc commands/server.cc commands/shard.cc
    commands/shard_promote.cc commands/status.cc commands/table.cc
    commands/table_export.cc commands/table_neighbours.cc commands/table_rows.cc
    commands/table_spec.cc commands/import_source.cc commands/table_import.cc
    commands/model.cc commands/import_origin.cc commands/import_ids.cc commands/import_order.cc
    commands/import_bounds.cc
    commands/certs.cc commands/cluster_recover.cc commands/recovery_plan.cc
    demo/demo.cc demo/demo_graph.cc demo/demo_job.cc demo/demo_run.cc
    demo/json_lines.cc demo/progress.cc demo/staleness.cc demo/witness.cc
    demo/demo_clicks.cc demo/demo_gossip.cc demo/demo_restore.cc demo/footprint.cc
    demo/demo_options.cc demo/demo_report.cc demo/demo_compress.cc
    commands/model_versions.cc commands/federation.cc demo/demo_federated.cc
    snapshot/cluster_commands.cc snapshot/operations.cc snapshot/store_commands.cc snapshot/support.cc
    local/dev_directory.cc local/janitor.cc local/local_cluster.cc local/process.cc local/start_watch.cc
    commands/cluster_resolve.cc commands/recovery_calls.cc
    commands/cluster_losses.cc commands/table_drop.cc commands/table_erase.cc
    commands/key_list.cc commands/limit_effect.cc
    command_list.cc command_reference.cc terminal.cc commands/completion.cc commands/wait.cc
    readiness.cc commands/run_wait.cc
    commands/history.cc limits/quota.cc limits/rebuild_limit.cc snapshot/progress.cc snapshot/stages.cc
  DEPS paramo::common_base paramo::common_codec paramo::common_config paramo::common_etcd paramo::common_hash
       paramo::client_core paramo::client_federated paramo::client_model paramo::client_snapshot paramo::common_tls
       paramo::client_import paramo::client_include paramo::client_serving paramo::common_health
  PRIVATE_DEPS paramo::proto paramo::proto_etcd nlohmann_json::nlohmann_json absl::cleanup
               paramo::common_model paramo::common_tensor_file paramo::common_text ZLIB::ZLIB)
paramo_binary(paramo SOURCES paramo_main.cc DEPS paramo::client_cli)
paramo_start_quickly(paramo)
