# For deploy/dev/sanitize.
if(PARAMO_SANITIZE STREQUAL thread)
  target_sources(paramo-server PRIVATE tsan_hooks.cc)
endif()
