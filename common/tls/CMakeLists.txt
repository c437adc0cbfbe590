paramo_library(common/tls COLD
  SOURCES authority.cc authority_files.cc credentials.cc denial_log.cc flags.cc identity.cc
    issued.cc material.cc permissions.cc trust.cc x509.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_metrics
  PRIVATE_DEPS paramo::common_config paramo::common_hash OpenSSL::SSL)
