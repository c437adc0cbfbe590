paramo_library(common/metrics
  SOURCES metrics.cc metrics_http.cc metrics_text.cc
  DEPS paramo::common_base paramo::common_http)
