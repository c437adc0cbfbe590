paramo_library(common/text
  SOURCES feature_key.cc run_label.cc timestamp.cc unicode.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_hash PkgConfig::UTF8PROC)
