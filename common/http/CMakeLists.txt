pkg_check_modules(HTTPLIB REQUIRED IMPORTED_TARGET GLOBAL cpp-httplib)
paramo_library(common/http COLD
  SOURCES http_server.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_clock PkgConfig::HTTPLIB)
