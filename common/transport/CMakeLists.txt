paramo_library(common/transport
  SOURCES
    address.cc byte_buffer.cc grpc_log.cc grpc_time.cc grpc_tls.cc resolver.cc settings.cc
    tune.cc
    client/channel_connect.cc client/channel_core.cc client/client_loop.cc
    client/client_stream.cc client/control_channel.cc client/data_client.cc
    client/state_delta.cc client/state_reader.cc client/state_watch.cc
    server/access_control.cc server/allowed_users.cc server/refusal_dialogue.cc
    server/refused_clients.cc server/socket_owners.cc server/socket_table.cc
    server/user_check.cc
    server/acceptor.cc server/advertise.cc server/broadcast.cc server/connections.cc
    server/data_server.cc server/health.cc server/insecure.cc server/listen.cc
    server/loop_group.cc
    server/server_side.cc server/server_stream.cc server/server_unary.cc
    shm/shm_client.cc shm/shm_lanes.cc shm/shm_memory.cc shm/shm_receiver.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_mem paramo::common_metrics
    paramo::common_tls
  PRIVATE_DEPS paramo::common_config paramo::common_wire paramo::proto_grpc gRPC::grpc++
    gRPC::grpc++_reflection absl::btree absl::cord absl::synchronization)
