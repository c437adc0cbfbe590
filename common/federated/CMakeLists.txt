paramo_library(common/federated
  SOURCES crypto.cc excess.cc masking.cc model_parts.cc settings.cc shamir.cc
  DEPS paramo::common_base paramo::common_config
  PRIVATE_DEPS OpenSSL::Crypto paramo::proto)
