// Words what the owner of a federation should know.
// docs/strategies/federated.md lists the causes. Sites never see a warning and
// no round depends on one, so they are outside the privacy analysis, like the
// sizes of the cohorts.
#pragma once

#include <string>

namespace paramo::v1 {
class FederationCheckpoint;
class FederationStatus;
}  // namespace paramo::v1

namespace paramo::federated {

class Round;

// Records `text`, unless the cause has occurred before.
void Warn(v1::FederationStatus& status, const std::string& cause,
          const std::string& text);

// Records what went wrong in a round or evaluation that has been applied.
void WarnOfRound(const Round& round, v1::FederationCheckpoint& checkpoint);

// Adds to a response the warnings that follow from its counts.
void WarnOfCounts(const v1::FederationCheckpoint& checkpoint,
                  v1::FederationStatus& reply);

}  // namespace paramo::federated
