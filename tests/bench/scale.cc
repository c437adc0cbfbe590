// scale: the same requests with more strands, more servers, more rows. The
// floor of a case is the smallest of its kind, so a ratio of 2 at twice the
// strands is all there is to gain. Client and servers share the cores. Last, a
// table without a server, so large that its memory is what limits it.
#include <algorithm>
#include <optional>
#include <thread>

#include "absl/strings/str_cat.h"
#include "client/cli/commands/doctor.h"
#include "common/base/status.h"
#include "tests/bench/bench.h"
#include "tests/bench/local_floors.h"
#include "tests/bench/table_load.h"

namespace paramo::bench {
namespace {

constexpr int kInFlight = 4;

// Of the table without a server, and what it is held against.
constexpr uint64_t kLargeRows = 100'000'000;
constexpr uint64_t kSmallRows = 1'000'000;
constexpr double kLargeGiB = 16;  // 14 while its index grows, 11 then

// A kind's first case for pushes and for pulls, once it is there.
struct Smallest {
  std::optional<size_t> push;
  std::optional<size_t> pull;
};

class Scale final : public Bench {
 public:
  void Declare(Config& config) override {
    config.Int("servers-max", servers_max_, {1, 64},
               "the most server processes");
    config.Int("rows-max", rows_max_, {1000, 100'000'000},
               "rows of the largest table; 10^8 take 20 GB and minutes");
    config
        .Int("table-rows", table_rows_, {1000, 1'000'000'000},
             "rows of the table without a server; 10^8 take 14 GB and minutes")
        .Default("10^8; a tenth where 16 GiB are not free");
    config.Switch(
        "large", large_,
        "instead, compare that table on a server with one of 10^6 rows");
  }

  absl::Status Prepare(Lab& lab, Plan& plan, bool smoke) override {
    spec_.dim = 16;
    spec_.table_rows = smoke ? 1000 : 100'000;
    if (smoke) rows_max_ = 10'000;
    if (smoke) servers_max_ = 2;
    if (table_rows_ == 0) {
      table_rows_ = smoke                              ? 10'000
                    : cli::AvailableGiB() >= kLargeGiB ? kLargeRows
                                                       : kLargeRows / 10;
    }
    if (large_) return AddServed(lab, plan, smoke);
    PARAMO_RETURN_IF_ERROR(AddStrands(lab, plan));
    PARAMO_RETURN_IF_ERROR(AddServers(lab, plan));
    PARAMO_RETURN_IF_ERROR(AddRows(plan));
    AddTable(plan, smoke);
    return absl::OkStatus();
  }

 private:
  // What a row costs on one thread, where it lies in much memory and in little.
  void AddTable(Plan& plan, bool smoke) {
    const auto add = [&](uint64_t rows) {
      Subject push = RuleFloor("sgd", spec_.dim, /*rows=*/1024, rows);
      push.name = absl::StrCat("push, ", rows, " rows, no server");
      return plan.Add(std::move(push));
    };
    const size_t large = add(table_rows_);
    plan.Compare(large, add(smoke ? 1000 : kSmallRows), Unit::kCpuPerRow,
                 LargeTarget(), "Table alone");
  }

  // The same through the whole path. Both would not fit in memory together.
  absl::Status AddServed(Lab& lab, Plan& plan, bool smoke) {
    PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                            lab.StartCluster(/*servers=*/1));
    RowsSpec spec = spec_;
    spec.rule = "sgd";
    spec.durability = Durability::kReplicated;
    spec.batches = smoke ? 64 : 4096;  // on more pages than any cache knows of
    for (Call call : {Call::kPush, Call::kPull}) {
      const auto add = [&](uint64_t rows) -> absl::StatusOr<size_t> {
        spec.table_rows = rows;
        PARAMO_ASSIGN_OR_RETURN(auto asked,
                                MakeRows(*cluster, spec, kInFlight));
        const std::string name = absl::StrCat(
            call == Call::kPush ? "push, " : "pull, ", rows, " rows");
        Load load;
        load.in_flight = kInFlight;
        PARAMO_ASSIGN_OR_RETURN(Case c,
                                MakeCase(name, *cluster, asked, call, load));
        return plan.Add(std::move(c.subject));
      };
      PARAMO_ASSIGN_OR_RETURN(const size_t large, add(table_rows_));
      PARAMO_ASSIGN_OR_RETURN(const size_t small,
                              add(smoke ? 1000 : kSmallRows));
      plan.Compare(large, small, Unit::kCpuPerRow, LargeTarget(),
                   "Table alone");
    }
    return absl::OkStatus();
  }
  Target LargeTarget() const {
    return table_rows_ == kLargeRows ? AtMost(1.6) : Target();
  }

  absl::Status AddStrands(Lab& lab, Plan& plan) {
    Smallest smallest;
    const unsigned cores = std::max(2u, std::thread::hardware_concurrency());
    for (unsigned strands = 1; strands <= cores; strands *= 2) {
      cli::LocalClusterOptions options;
      options.servers = 1;
      options.server_args = {"--threads", absl::StrCat(strands)};
      PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                              lab.StartCluster(options));
      PARAMO_RETURN_IF_ERROR(AddCases(
          plan, *cluster, spec_, smallest,
          absl::StrCat(strands, strands == 1 ? " strand" : " strands")));
    }
    return absl::OkStatus();
  }
  absl::Status AddServers(Lab& lab, Plan& plan) {
    Smallest smallest;
    for (uint32_t servers = 1; servers <= servers_max_; ++servers) {
      PARAMO_ASSIGN_OR_RETURN(BenchCluster * cluster,
                              lab.StartCluster(servers, /*replicas=*/1));
      if (servers == 1) one_server_ = cluster;
      PARAMO_RETURN_IF_ERROR(AddCases(
          plan, *cluster, spec_, smallest,
          absl::StrCat(servers, servers == 1 ? " server" : " servers")));
    }
    return absl::OkStatus();
  }
  absl::Status AddRows(Plan& plan) {
    Smallest smallest;
    for (RowsSpec spec = spec_; spec.table_rows <= rows_max_;
         spec.table_rows *= 10) {
      PARAMO_RETURN_IF_ERROR(AddCases(plan, *one_server_, spec, smallest,
                                      absl::StrCat(spec.table_rows, " rows")));
    }
    return absl::OkStatus();
  }

  static absl::Status AddCases(Plan& plan, BenchCluster& cluster,
                               const RowsSpec& spec, Smallest& smallest,
                               const std::string& what) {
    Load load;
    load.in_flight = kInFlight;
    PARAMO_ASSIGN_OR_RETURN(auto asked, MakeRows(cluster, spec, kInFlight));
    for (Call call : {Call::kPush, Call::kPull}) {
      const bool push = call == Call::kPush;
      PARAMO_ASSIGN_OR_RETURN(
          Case c, MakeCase(absl::StrCat(push ? "push, " : "pull, ", what),
                           cluster, asked, call, load));
      const size_t subject = plan.Add(std::move(c.subject));
      std::optional<size_t>& first = push ? smallest.push : smallest.pull;
      if (first.has_value()) {
        plan.Compare(subject, *first, Unit::kRows);
      } else {
        first = subject;
        Line line;
        line.unit = Unit::kRows;
        line.subject = subject;
        plan.Show(std::move(line));
      }
    }
    return absl::OkStatus();
  }

  RowsSpec spec_;
  BenchCluster* one_server_ = nullptr;  // the lab's
  bool large_ = false;
  uint32_t servers_max_ = 3;
  uint64_t rows_max_ = 10'000'000;
  uint64_t table_rows_ = 0;  // 0: what there is memory for
};

}  // namespace

std::unique_ptr<Bench> MakeScale() { return std::make_unique<Scale>(); }

}  // namespace paramo::bench
