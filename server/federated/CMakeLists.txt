paramo_library(server/federated
  SOURCES aggregate.cc aggregator.cc blob_table.cc durable_state.cc privacy.cc
          round.cc round_driver.cc round_store.cc runner.cc server_step.cc
          service.cc site_pool.cc site_times.cc warnings.cc
          reducers/centred_clipping.cc reducers/mean.cc reducers/median.cc
          reducers/multi_krum.cc reducers/trimmed_mean.cc
  DEPS paramo::client_include paramo::common_federated paramo::common_metrics
  PRIVATE_DEPS paramo::client_core paramo::common_transport paramo::proto_grpc
               paramo::common_health paramo::common_update)
