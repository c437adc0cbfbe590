# Warns about a gRPC in which PollInWaitingThreads (common/transport/settings.cc)
# cannot turn the EventEngine off. Needs gRPC_VERSION.
if(gRPC_VERSION VERSION_GREATER_EQUAL 1.86)
  message(WARNING "gRPC ${gRPC_VERSION} lacks the switch event_engine_listener, so "
    "Paramo's servers read their sockets through gRPC's EventEngine. With gRPC 1.83, "
    "the EventEngine doubles the CPU time and latency of small requests. To avoid that, "
    "use gRPC 1.85 or earlier. See \"Versions of gRPC\" in docs/internals/profiles.md.")
endif()
