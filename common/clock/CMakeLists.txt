paramo_library(common/clock SOURCES calendar.cc clock.cc DEPS paramo::common_base)
