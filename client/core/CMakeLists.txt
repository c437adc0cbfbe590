paramo_library(client/core
  SOURCES batch_feed.cc call.cc cluster.cc control.cc control_calls.cc
    convert.cc core.cc core_connect.cc
    delivery.cc delivery_reply.cc delivery_send.cc errors.cc job.cc job_core.cc
    peer_wait.cc part_form.cc rows.cc key_plan.cc pooling.cc recent_splits.cc parcels.cc session.cc split.cc status.cc sync.cc table.cc tried.cc view.cc wire_request.cc
    compression.cc error_feedback.cc startup_notes.cc step_residuals.cc
  DEPS paramo::client_include paramo::common_base paramo::common_clock paramo::common_codec
    paramo::common_mem paramo::common_routing paramo::common_wire
    paramo::common_hash absl::flat_hash_map absl::flat_hash_set
  PRIVATE_DEPS paramo::common_transport paramo::proto_grpc gRPC::grpc++)
