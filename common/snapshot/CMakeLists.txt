paramo_library(common/snapshot COLD
  SOURCES chunk.cc garbage_collector.cc layer_merge.cc lineage.cc manifest.cc
    job_scope.cc repository.cc store_layout.cc
    erasures/collector.cc erasures/erased_key_set.cc erasures/run.cc erasures/run_source.cc
    erasures/store_survey.cc
  DEPS paramo::common_base paramo::common_blob paramo::common_clock
  PRIVATE_DEPS paramo::common_hash paramo::common_routing paramo::proto absl::flat_hash_set)
