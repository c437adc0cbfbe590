paramo_library(server/rpc
  SOURCES admitter.cc call.cc call_buffer.cc connection.cc event_loop.cc gate.cc
    grpc_format.cc header_reader.cc reflection.cc refusal_writer.cc server.cc session.cc
  DEPS paramo::common_link paramo::common_transport
  PRIVATE_DEPS PkgConfig::NGHTTP2 protobuf::libprotobuf)
