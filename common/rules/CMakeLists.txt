paramo_library(common/rules COLD
  SOURCES rule_table.cc
  DEPS paramo::common_base absl::strings)
