// latency: small requests, one at a time and at a fixed rate. At a fixed rate
// (open loop) a request counts from when it was due, so that waiting behind a
// slow one is seen. Floor: gRPC echo, asked in the same way.
#include "absl/strings/str_cat.h"
#include "client/cli/local/local_cluster.h"
#include "common/base/status.h"
#include "tests/bench/bench.h"
#include "tests/bench/peak.h"
#include "tests/bench/table_load.h"

namespace paramo::bench {
namespace {

// More than this are never on their way: at 1,000 a second, when one takes
// 256 ms. Those after it wait, which counts.
constexpr int kInFlightMax = 256;

constexpr char kWhyMissed[] = "Small requests";

class Latency final : public Bench {
 public:
  void Declare(Config& config) override {
    config.Int("rows", spec_.rows, {1, 4096}, "keys of a request")
        .Default("16; 1024 with --write-behind");
    config.Int("dim", spec_.dim, {1, 65536}, "floats of a row")
        .Default("16; 64 with --write-behind");
    config.Text("rule", spec_.rule, "update rule of the pushes");
    config.Number("rate", rate_, {1, 1e6},
                  "requests a second, open loop; not with --write-behind");
    config.Switch("write-behind", write_behind_,
                  "instead, compare pushes with and without background "
                  "flushes, at half the peak rate");
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    if (smoke) spec_.table_rows = 10'000;
    if (spec_.rows == 0) spec_.rows = write_behind_ ? 1024 : 16;
    if (spec_.dim == 0) spec_.dim = write_behind_ ? 64 : 16;
    if (write_behind_) return AddWriteBehind(lab, plan, smoke);
    PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                            lab.StartCluster(/*servers=*/1));
    for (Call call : {Call::kPull, Call::kPush}) {
      for (double rate : {0.0, rate_}) {
        PARAMO_RETURN_IF_ERROR(AddCase(lab, plan, *cluster, call, rate));
      }
    }
    return absl::OkStatus();
  }

 private:
  static RowsSpec OfEitherKind() {
    RowsSpec spec;
    spec.rows = 0;
    spec.dim = 0;
    return spec;
  }
  bool IsAsked(Call call, double rate) const {
    return call == Call::kPull && rate == 0 && spec_.rows == 16 &&
           spec_.dim == 16;
  }

  absl::Status AddWriteBehind(Lab& lab, Plan& plan, bool smoke) {
    // Rows are stored from two seconds after they were pushed.
    if (!smoke) plan.SetTimeMin(absl::Seconds(5));
    cli::LocalClusterOptions never;
    never.servers = 1;
    never.server_args = {"--flush-interval", "1h", "--flush-log-bytes", "1TiB"};
    PARAMO_ASSIGN_OR_RETURN(BenchCluster * storing,
                            lab.StartStoring(absl::Seconds(2)));
    PARAMO_ASSIGN_OR_RETURN(BenchCluster * keeping, lab.StartCluster(never));

    auto per_second = std::make_shared<double>(1);
    PARAMO_ASSIGN_OR_RETURN(Subject peak, PeakOf(*storing, spec_, per_second));
    Line line;
    line.unit = Unit::kRows;
    line.subject = plan.Add(std::move(peak));
    plan.Show(std::move(line));

    const auto push = [&](const char* what,
                          BenchCluster& cluster) -> absl::StatusOr<size_t> {
      PARAMO_ASSIGN_OR_RETURN(auto asked,
                              MakeRows(cluster, spec_, kInFlightMax));
      auto run = [=, cpu = CpuOfAll(cluster.pids())](absl::Duration time) {
        const Load load{
            .in_flight = kInFlightMax, .rate = *per_second / 2, .time = time};
        return DriveCalls(*asked, Call::kPush, load, cpu);
      };
      return plan.Add(
          {.name = absl::StrCat("push ", spec_.rows, " x ", spec_.dim,
                                ", half of peak, ", what),
           .run = std::move(run),
           .leaves_work = true});
    };
    PARAMO_ASSIGN_OR_RETURN(const size_t stored, push("rows stored", *storing));
    PARAMO_ASSIGN_OR_RETURN(const size_t kept, push("none stored", *keeping));
    plan.Compare(stored, kept, Unit::kP50);
    plan.Compare(stored, kept, Unit::kP99, AtMost(2),
                 "What storing rows costs");
    return absl::OkStatus();
  }

  absl::Status AddCase(Lab& lab, Plan& plan, BenchCluster& cluster, Call call,
                       double rate) {
    Load load;
    load.in_flight = rate > 0 ? kInFlightMax : 1;
    load.rate = rate;
    const std::string name = absl::StrCat(
        call == Call::kPush ? absl::StrCat("push ", spec_.rule) : "pull", " ",
        spec_.rows, " x ", spec_.dim, ", ",
        rate > 0 ? absl::StrCat(rate, " a second") : "one in flight");
    PARAMO_ASSIGN_OR_RETURN(auto asked,
                            MakeRows(cluster, spec_, load.in_flight));
    PARAMO_ASSIGN_OR_RETURN(
        Case c, MakeCase(name, cluster, std::move(asked), call, load));
    PARAMO_ASSIGN_OR_RETURN(Subject floor, FloorOf(c, lab, Via::kGrpc, rate));
    const size_t subject = plan.Add(std::move(c.subject));
    const size_t echo = plan.Add(std::move(floor));
    plan.Compare(subject, echo, Unit::kP50,
                 IsAsked(call, rate) ? AtMost(1.2) : Target(), kWhyMissed);
    plan.Compare(subject, echo, Unit::kP99);
    plan.Compare(subject, echo, Unit::kP999);
    return absl::OkStatus();
  }

  RowsSpec spec_ = OfEitherKind();  // 0: Prepare decides
  double rate_ = 1000;
  bool write_behind_ = false;
};

}  // namespace

std::unique_ptr<Bench> MakeLatency() { return std::make_unique<Latency>(); }

}  // namespace paramo::bench
