# For deploy/dev/sanitize.
if(PARAMO_SANITIZE STREQUAL thread)
  foreach(program paramo-serve paramo-server paramo-worker)
    target_sources(${program} PRIVATE tsan_hooks.cc)
  endforeach()
  target_sources(paramo-worker PRIVATE tsan_signals.cc)
endif()
