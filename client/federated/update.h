// Prepares a site's update for sending.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "common/federated/model_parts.h"
#include "common/federated/settings.h"

namespace paramo::v1 {
class RoundTask;
}

namespace paramo::federated {

// Returns parts.update_size values, with zeros for the constants. With privacy,
// it shortens the statistics and the parameters to their shares of the clipping
// norm. The guarantee rests on the later clipping of the whole.
std::vector<float> RestrictUpdate(const Settings& settings,
                                  const ModelParts& parts,
                                  std::span<const float> update);

// Converts a finite update to weighted fixed-point integers for the UPDATE task
// of a secure round. With privacy, it is clipped first. Returns how many
// elements were cut to secure.range, or to the far larger limit of an excess.
size_t EncodeUpdate(const Settings& settings, const ModelParts& parts,
                    double weight, const v1::RoundTask& task,
                    std::span<const float> update,
                    std::vector<uint32_t>& words);

}  // namespace paramo::federated
