paramo_library(common/blob COLD
  SOURCES aws_credentials.cc blob_store.cc credential_cache.cc directory_store.cc
    http_client.cc s3_client.cc s3_settings.cc s3_signature.cc s3_store.cc
    interruptible_store.cc store_locations.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_clock paramo::common_config CURL::libcurl OpenSSL::Crypto
    nlohmann_json::nlohmann_json pugixml::pugixml)
