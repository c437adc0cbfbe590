// The input is a federation's settings. Accepted settings must be safe for the
// reducers, the server's rule and the mask graph at the smallest cohort.
#include "common/federated/limits.h"
#include "common/federated/masking.h"
#include "server/federated/server_step.h"
#include "tests/fuzz/fuzz_input.h"

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  namespace fed = paramo::federated;
  const auto parsed =
      fed::ParseSettings(paramo::fuzz::Input(data, size).Rest());
  if (!parsed.ok()) return 0;
  PARAMO_CHECK(parsed->quorum >= parsed->reducer.UpdatesMin());
  const std::vector<float> state(fed::StateArrays(*parsed));
  const double update = 1;
  PARAMO_CHECK(fed::ServerStep(*parsed, 0, {&update, 1}, state).ok());
  if (!parsed->secure) return 0;
  const fed::MaskGraph graph(parsed->quorum, *parsed->secure);
  PARAMO_CHECK(graph.size() <= fed::kNeighboursMax + 1);
  PARAMO_CHECK(graph.threshold() <= graph.size());
  PARAMO_CHECK(2 * graph.threshold() > graph.size());
  return 0;
}
