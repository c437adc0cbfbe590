#include "server/coordinator/dates/date_record.h"

#include <algorithm>

#include "common/base/log.h"
#include "common/health/date_check.h"
#include "paramo/v1/cluster.pb.h"
#include "paramo/v1/stored.pb.h"

namespace paramo {
namespace {

constexpr absl::Duration kAgreedDateStep = absl::Minutes(1);
constexpr absl::Duration kDisagreementPatience = absl::Seconds(1);

bool IsSameDisagreement(const DateVote::Outcome& a,
                        const DateVote::Outcome& b) {
  const auto is_same = [](const auto& x, const auto& y) {
    return x.first == y.first &&
           absl::AbsDuration(x.second - y.second) <= kDateTolerance;
  };
  return a.lacks_majority == b.lacks_majority &&
         std::ranges::equal(a.outliers, b.outliers, is_same);
}

}  // namespace

bool UpdateAgreedDate(Date date, v1::StoredCluster& cluster) {
  const absl::Time stored = absl::FromUnixMillis(cluster.agreed_unix_ms());
  if (!date.agreed || absl::AbsDuration(date.time - stored) < kAgreedDateStep) {
    return false;
  }
  cluster.set_agreed_unix_ms(absl::ToUnixMillis(date.time));
  return true;
}

bool PublishedDates::Update(const DateVote::Outcome& outcome,
                            absl::Duration now) {
  differs_since_ = IsSameDisagreement(outcome, published_)
                       ? absl::InfiniteDuration()
                       : std::min(differs_since_, now);
  if (now - differs_since_ < kDisagreementPatience) return false;
  differs_since_ = absl::InfiniteDuration();
  published_ = outcome;
  v1::ClusterState state;
  FillState(state);
  if (state.has_dates()) {
    LogWarning("%s", health::DescribeDates(state));
  } else {
    LogInfo("no clock disagrees any more");
  }
  return true;
}

void PublishedDates::FillState(v1::ClusterState& state) const {
  if (published_.lacks_majority) {
    state.mutable_dates()->set_lacks_majority(true);
  }
  for (const auto& [voter, offset] : published_.outliers) {
    auto& outlier = *state.mutable_dates()->add_outliers();
    outlier.set_server(voter.server);
    outlier.set_coordinator(voter.coordinator);
    outlier.set_offset_seconds(absl::ToInt64Seconds(offset));
  }
}

}  // namespace paramo
