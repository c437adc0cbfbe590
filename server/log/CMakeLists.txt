paramo_library(server/log
  SOURCES batch.cc buffer.cc index.cc log_append.cc log_cutter.cc log_open.cc log_read.cc
          log_purge.cc log_syncer.cc log_writer.cc mark.cc posix_disk.cc record.cc recovery.cc
          recovery_builder.cc recovery_reader.cc scan.cc segment.cc stream_reader.cc
          exit_stamp.cc new_segment.cc opener.cc tail.cc tail_verdict.cc
  DEPS paramo::common_base paramo::common_hash paramo::common_mem
       absl::flat_hash_map absl::inlined_vector absl::status absl::statusor
       absl::strings absl::span
  PRIVATE_DEPS paramo::common_clock)
