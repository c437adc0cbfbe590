paramo_library(client/loading
  SOURCES disk_layer.cc indexer.cc layer_cache.cc layer_reader.cc layered_table.cc
    loaded_version.cc local_version.cc memory_layer.cc model_records.cc scratch_store.cc
    search_meter.cc served_erasures.cc version_loader.cc version_rows.cc width_history.cc
  ALONE model_records.cc local_version.cc width_history.cc
  DEPS paramo::common_codec paramo::common_mem paramo::common_ranking paramo::common_scoring
    paramo::common_serving paramo::common_store paramo::common_update paramo::common_versions
  PRIVATE_DEPS paramo::client_model paramo::common_hash paramo::common_routing paramo::proto)
