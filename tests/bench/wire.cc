// wire: dense parameters, pushed (sgd, nobody waits for the log) and pulled
// whole, one server.
// Floors: gRPC echo and plain TCP with messages of the same size and as many in
// flight.
#include "tests/bench/wire.h"

#include <bit>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "tests/bench/bench.h"
#include "tests/bench/table_load.h"

namespace paramo::bench {
namespace {

// What is asked of that size; none where nothing is.
struct Asks {
  // Headings of docs/internals/profiles.md.
  static constexpr char kDense[] = "Dense push and pull against their floors";
  static constexpr char kSmall[] = "Small requests";
  static constexpr char kShared[] = "Through shared memory";

  Target grpc;
  Target tcp;
  const char* explained_in = kDense;
};
Asks AsksOf(size_t bytes, Lane lane) {
  if (lane == Lane::kShm) {
    return {{}, bytes == 4 << 20 ? AtLeast(2.5) : Target(), Asks::kShared};
  }
  switch (bytes) {
    case 4 << 10:
      return {AtLeast(0.8), {}, Asks::kSmall};
    case 64 << 10:
      return {AtLeast(0.85), {}};
    case 4 << 20:
      return {AtLeast(0.85), AtLeast(0.75)};
    default:
      return {};
  }
}

int InFlight(size_t bytes) {
  return bytes <= 4 << 10 ? 8 : bytes <= 1 << 20 ? 4 : 2;
}

class Wire final : public Bench {
 public:
  void Declare(Config& config) override {
    config
        .Size("size", size_, {1 << 10, int64_t{64} << 20},
              "bytes of the parameters, a power of two")
        .Default("4KiB to 16MiB");
    config.Choice("lane", lane_, {"grpc", "shm"},
                  "the transport of large messages; shm is shared memory");
    config.Check([this]() -> absl::Status {
      if (std::has_single_bit(size_) || size_ == 0) return absl::OkStatus();
      return absl::InvalidArgumentError("--size is not a power of two");
    });
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    const Lane lane = lane_ == "shm" ? Lane::kShm : Lane::kGrpc;
    PARAMO_ASSIGN_OR_RETURN(
        BenchCluster * cluster,
        lab.StartCluster(/*servers=*/1, /*replicas=*/1, lane));
    const std::vector<WireSize> sizes =
        size_ > 0 ? std::vector<WireSize>{{size_, InFlight(size_)}}
                  : WireSizes(smoke);
    for (const WireSize& size : sizes) {
      PARAMO_ASSIGN_OR_RETURN(auto tensor,
                              MakeTensor(*cluster, size.bytes, size.in_flight));
      for (Call call : {Call::kPush, Call::kPull}) {
        PARAMO_RETURN_IF_ERROR(
            AddCase(lab, plan, *cluster, lane, tensor, size, call));
      }
    }
    return absl::OkStatus();
  }

 private:
  static absl::Status AddCase(Lab& lab, Plan& plan, BenchCluster& cluster,
                              Lane lane, std::shared_ptr<Asked> tensor,
                              const WireSize& size, Call call) {
    Load load;
    load.in_flight = size.in_flight;
    const std::string name =
        absl::StrCat(call == Call::kPush ? "push " : "pull ",
                     SizeText(size.bytes), ", ", size.in_flight, " in flight",
                     lane == Lane::kShm ? ", shared memory" : "");
    PARAMO_ASSIGN_OR_RETURN(
        Case c, MakeCase(name, cluster, std::move(tensor), call, load));
    PARAMO_ASSIGN_OR_RETURN(Subject grpc, FloorOf(c, lab, Via::kGrpc));
    PARAMO_ASSIGN_OR_RETURN(Subject tcp, FloorOf(c, lab, Via::kTcp));
    const Asks asks = AsksOf(size.bytes, lane);
    // Of small messages it is the number that counts.
    const Unit unit =
        size.bytes <= 4 << 10 ? Unit::kMessages : Unit::kGigabytes;
    const size_t subject = plan.Add(std::move(c.subject));
    plan.Compare(subject, plan.Add(std::move(grpc)), unit, asks.grpc,
                 asks.explained_in);
    plan.Compare(subject, plan.Add(std::move(tcp)), unit, asks.tcp,
                 asks.explained_in);
    return absl::OkStatus();
  }

  size_t size_ = 0;  // 0: all of WireSizes
  std::string lane_ = "grpc";
};

}  // namespace

std::vector<WireSize> WireSizes(bool smoke) {
  std::vector<size_t> sizes = {4 << 10, 64 << 10};
  if (!smoke) sizes.insert(sizes.end(), {1 << 20, 4 << 20, 16 << 20});
  std::vector<WireSize> all;
  for (size_t bytes : sizes) all.push_back({bytes, InFlight(bytes)});
  return all;
}

std::string SizeText(size_t bytes) {
  return bytes < 1 << 20 ? absl::StrCat(bytes >> 10, " KB")
                         : absl::StrCat(bytes >> 20, " MB");
}

std::unique_ptr<Bench> MakeWire() { return std::make_unique<Wire>(); }

}  // namespace paramo::bench
