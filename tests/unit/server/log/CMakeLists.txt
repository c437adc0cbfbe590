paramo_test(server_log
  SOURCES append_test.cc buffer_test.cc damage_test.cc format_test.cc full_disk_test.cc
          mark_test.cc memory_disk.cc open_test.cc posix_disk_test.cc power_loss_test.cc read_test.cc reuse_test.cc
          other_boot_test.cc tail_test.cc
  DEPS paramo::server_log paramo::common_base paramo::common_hash
  LABELS unit core)
