paramo_library(client/model COLD
  SOURCES catalog.cc copy.cc manifest.cc model.cc names.cc publication.cc remove.cc
    snapshots.cc table_batch.cc load_version.cc publish_version.cc saved_model.cc
    sharing.cc surroundings.cc version_store.cc versions.cc
    copy_version.cc manifest_writer.cc finite_check.cc saved_records.cc version_shapes.cc
    json_fields.cc old_layout.cc old_model.cc publish_checks.cc row_limits.cc
    former_names.cc version_days.cc
    erasure/cluster_purge.cc erasure/erasure.cc erasure/late_erasures.cc erasure/log_writer.cc
    erasure/scope.cc erasure/store_updates.cc
  DEPS paramo::client_snapshot
  PRIVATE_DEPS paramo::client_records paramo::common_hash paramo::common_versions
    paramo::common_codec paramo::common_model paramo::common_routing paramo::common_text paramo::proto
    nlohmann_json::nlohmann_json absl::cleanup OpenSSL::Crypto
    ZLIB::ZLIB)
