paramo_library(common/codec
  SOURCES bf16.cc codec.cc f16.cc f32.cc int8.cc sign.cc topk.cc
  DEPS paramo::common_base absl::statusor absl::strings absl::span
  PRIVATE_DEPS PkgConfig::HWY)
