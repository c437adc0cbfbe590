paramo_library(common/base
  SOURCES cpu.cc crash.cc daemon.cc fault_point.cc log.cc parent_watch.cc random.cc status.cc
          reserved_space.cc resources.cc signature.cc together.cc
  DEPS absl::status absl::statusor absl::strings absl::str_format absl::span absl::time absl::flat_hash_map)
