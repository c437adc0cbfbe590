paramo_library(server/rpc
  SOURCES call.cc connection.cc event_loop.cc grpc_format.cc http2_limits.cc idle_reset_filter.cc
    reflection.cc request_head.cc response_headers.cc server.cc session.cc
  DEPS paramo::common_link paramo::common_transport PkgConfig::NGHTTP2
  PRIVATE_DEPS protobuf::libprotobuf ZLIB::ZLIB ${CMAKE_DL_LIBS})
