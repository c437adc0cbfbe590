paramo_library(client/core
  SOURCES
    cluster.cc core.cc core_connect.cc feature_key.cc primary_call.cc rows.cc status.cc
    table.cc tensor_blocks.cc topk.cc announcer.cc key_lister.cc overdraft.cc step_admission.cc
    core_close.cc core_transfer.cc owned_pull.cc
    lifetime/call_arrays.cc lifetime/caller.cc lifetime/client_log.cc
    calls/call.cc calls/errors.cc calls/key_plan.cc calls/parcels.cc calls/part_form.cc
    calls/pooling.cc calls/recent_splits.cc calls/refresh.cc calls/shared_keys.cc
    calls/split.cc calls/wire_request.cc
    delivery/delivery.cc delivery/delivery_reply.cc delivery/delivery_send.cc
    delivery/load.cc delivery/returned_pulls.cc
    delivery/session.cc
    control/control.cc control/control_calls.cc control/convert.cc control/outage_wait.cc
    control/startup_notes.cc control/table_batch.cc control/tried.cc control/view.cc
    control/reach_reporter.cc
    control/session_keeper.cc
    job/batch_feed.cc job/job.cc job/job_core.cc job/peer_wait.cc job/sync.cc
    job/activity.cc job/ended_steps.cc job/run_notes.cc job/takeover.cc
    compression/compression.cc compression/error_feedback.cc
    compression/step_residuals.cc
  DEPS paramo::client_include paramo::common_base paramo::common_clock paramo::common_codec
    paramo::common_mem paramo::common_routing paramo::common_rules paramo::common_wire
    paramo::common_hash absl::flat_hash_map absl::flat_hash_set
  PRIVATE_DEPS paramo::common_text paramo::common_health_outage
    paramo::common_ranking paramo::common_transport paramo::proto_grpc gRPC::grpc++)
