add_test(NAME soak.install_wheel CONFIGURATIONS soak WORKING_DIRECTORY ${PROJECT_SOURCE_DIR}
  COMMAND sh -c "deploy/wheel && deploy/dev/check_wheel")
set_tests_properties(soak.install_wheel PROPERTIES LABELS "soak;wheel" TIMEOUT 7200)
