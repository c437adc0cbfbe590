paramo_test(client_core
  SOURCES activity_test.cc batch_feed_test.cc reach_reporter_test.cc
    delivery_sim_test.cc delivery_test.cc future_test.cc parcels_test.cc
    session_test.cc split_test.cc refresh_pace_test.cc startup_notes_test.cc status_test.cc sync_test.cc wire_request_test.cc
    tensor_blocks_test.cc transfer_test.cc
  DEPS paramo::client_core paramo::common_routing paramo::common_wire paramo::proto
  LABELS unit)
# Counts every operator new of its process.
paramo_test(client_allocations
  SOURCES allocations_test.cc
  DEPS paramo::client_core paramo::common_routing paramo::common_wire paramo::proto
  LABELS unit)
