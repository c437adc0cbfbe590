// The input is a watch message that follows a known state. Oracle: an accepted
// state survives being sent as a delta.
#include <string>

#include "common/base/check.h"
#include "common/transport/client/state_delta.h"
#include "paramo/v1/cluster.pb.h"
#include "tests/fuzz/fuzz_target.h"

PARAMO_FUZZ_TARGET(state_delta, const uint8_t* data, size_t size) {
  paramo::v1::ClusterState state;
  state.set_version(1);
  state.add_servers()->set_address(std::string(200, 'a'));
  const paramo::v1::ClusterState first = state;
  paramo::StateEncoder encoder;
  paramo::StateDecoder decoder;
  PARAMO_CHECK(decoder.Decode(encoder.Add(first), state));
  if (!paramo::StateDecoder(decoder).Decode(
          std::string(reinterpret_cast<const char*>(data), size), state)) {
    return 0;
  }
  state.MergeFrom(first);
  state.set_version(2);
  const size_t bytes = state.ByteSizeLong();
  encoder.Add(state);
  if (const auto delta = encoder.Between(1, 2)) {
    PARAMO_CHECK(decoder.Decode(*delta, state));
    PARAMO_CHECK(state.version() == 2 && state.ByteSizeLong() == bytes);
  }
  return 0;
}
