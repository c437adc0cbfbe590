paramo_library(server/serving
  SOURCES disk_layer.cc layer_cache.cc layered_table.cc loaded_version.cc memory_layer.cc
    scratch_store.cc version_loader.cc version_pool.cc
    follower.cc peers.cc replica.cc requests.cc service.cc model_records.cc
    indexer.cc search_meter.cc lookup.cc admission/step_queue.cc
    admission/backlog.cc layer_reader.cc peer_watch.cc request_metrics.cc admission/work_queue.cc
    dispatch/exchange.cc dispatch/lookup_dispatcher.cc dispatch/responder.cc
    scoring/responses.cc scoring/rest_connection.cc scoring/rest_server.cc
    scoring/score_service.cc scoring/version_rows.cc scoring/local_version.cc
  ALONE model_records.cc scoring/local_version.cc
  DEPS paramo::common_codec paramo::common_ranking paramo::common_serving paramo::common_versions
    paramo::common_mem paramo::server_rpc paramo::server_rule paramo::server_store
    paramo::worker_scoring
  PRIVATE_DEPS paramo::client_model paramo::common_hash paramo::proto_grpc paramo::proto_serving
    paramo::common_config paramo::common_link PkgConfig::HTTPLIB)
paramo_binary(paramo-serve
  SOURCES serve_main.cc
  DEPS paramo::server_serving paramo::common_config)
# An image gets libcurl only if one of its programs names it.
paramo_start_quickly(paramo-serve LINKED_CURL)
