paramo_library(common/blob COLD
  SOURCES blob_store.cc directory_store.cc s3_client.cc s3_settings.cc s3_store.cc
    store_locations.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_config CURL::libcurl OpenSSL::Crypto pugixml::pugixml)
