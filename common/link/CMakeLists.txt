paramo_library(common/link
  SOURCES tcp.cc tls_link.cc transfer.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_transport
  PRIVATE_DEPS OpenSSL::SSL)
