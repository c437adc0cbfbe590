// The input is a federation's settings. Accepted settings must be safe for the
// reducers, the server's rule and the mask graph at the smallest cohort.
// It is also read as a definition, whose parts must stay within the model.
#include "common/federated/limits.h"
#include "common/federated/masking.h"
#include "paramo/v1/federated.pb.h"
#include "server/federated/server_step.h"
#include "tests/fuzz/fuzz_input.h"

PARAMO_FUZZ_TARGET(federated, const uint8_t* data, size_t size) {
  namespace fed = paramo::federated;
  const std::string text = paramo::fuzz::Input(data, size).Rest();
  paramo::v1::FederationDefinition definition;
#if GOOGLE_PROTOBUF_VERSION < 4022000
  const google::protobuf::LogSilencer quiet;  // about invalid UTF-8
#endif
  definition.ParsePartialFromString(text);
  if (const auto parts = fed::ModelParts::Parse(definition); parts.ok()) {
    PARAMO_CHECK(parts->update_size <= parts->size);
    for (const auto& range : parts->statistics) {
      PARAMO_CHECK(range.begin <= range.end && range.end <= parts->update_size);
    }
  }
  const auto parsed = fed::ParseSettings(text);
  if (!parsed.ok()) return 0;
  PARAMO_CHECK(parsed->quorum >= parsed->reducer.UpdatesMin());
  const std::vector<float> state(fed::StateArrays(*parsed));
  PARAMO_CHECK(fed::ServerStep(*parsed, {}, 0, {1.0}, state).ok());
  PARAMO_CHECK(parsed->Quorum(parsed->sites) >= parsed->reducer.UpdatesMin());
  if (!parsed->secure) return 0;
  const fed::MaskGraph graph(parsed->quorum, *parsed->secure);
  PARAMO_CHECK(graph.size() <= fed::kNeighboursMax + 1);
  PARAMO_CHECK(graph.threshold() <= graph.size());
  PARAMO_CHECK(2 * graph.threshold() > graph.size());
  return 0;
}
