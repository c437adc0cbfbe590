paramo_test(common_config
  SOURCES arguments_test.cc config_test.cc value_test.cc yaml_test.cc
  DEPS paramo::common_config paramo::common_text
  LABELS unit)
