paramo_test(common_wire
  SOURCES envelope_test.cc reason_test.cc reply_test.cc request_test.cc returned_test.cc seal_test.cc
  DEPS paramo::common_wire paramo::proto
  LABELS unit core)
