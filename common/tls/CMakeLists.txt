paramo_library(common/tls
  SOURCES authority.cc credentials.cc denial_log.cc flags.cc identity.cc material.cc
    permissions.cc x509.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_metrics
  PRIVATE_DEPS paramo::common_config paramo::common_hash OpenSSL::SSL)
