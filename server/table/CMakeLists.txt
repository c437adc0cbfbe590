paramo_library(server/table
  SOURCES block.cc distinct.cc gradient.cc index.cc load_gate.cc row_finder.cc table_apply.cc
          table_edit.cc table_evict.cc table_gather.cc table_shard.cc
          row_format.cc row_pool.cc table_scan.cc value_format.cc
          admission.cc cold_keys.cc row_age.cc table_load.cc value_scan.cc
          memory/awaited_rows.cc memory/memory_policy.cc
    memory/page_holes.cc
          memory/pool_budget.cc memory/row_arena.cc memory/row_memory.cc
          memory/zeroed_array.cc rewrite/generations.cc rewrite/rewrite_pace.cc
          rewrite/table_flush.cc
  DEPS paramo::common_update paramo::server_store paramo::common_codec paramo::common_mem paramo::common_base absl::flat_hash_map absl::flat_hash_set absl::span
    absl::status
  PRIVATE_DEPS paramo::common_hash absl::strings)
