paramo_library(server/serving
  SOURCES follower.cc lookup.cc peer_watch.cc peers.cc replica.cc request_metrics.cc
    requests.cc service.cc version_pool.cc
    admission/backlog.cc admission/step_queue.cc admission/work_queue.cc
    dispatch/exchange.cc dispatch/lookup_dispatcher.cc dispatch/responder.cc
    scoring/column_metrics.cc scoring/responses.cc scoring/rest_connection.cc scoring/rest_server.cc
    scoring/score_service.cc
  DEPS paramo::client_loading paramo::common_serving paramo::server_rpc
  PRIVATE_DEPS paramo::common_hash paramo::proto_grpc paramo::proto_serving
    paramo::common_config paramo::common_link PkgConfig::HTTPLIB)
paramo_binary(paramo-serve
  SOURCES serve_main.cc
  DEPS paramo::server_serving paramo::common_config)
# An image gets libcurl only if one of its programs names it.
paramo_start_quickly(paramo-serve LINKED_CURL)
