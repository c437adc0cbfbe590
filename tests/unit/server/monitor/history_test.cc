#include "server/coordinator/history/history.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <functional>
#include <map>
#include <memory>
#include <random>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "absl/strings/str_cat.h"
#include "absl/strings/strip.h"
#include "common/base/limits.h"
#include "common/metrics/metrics.h"
#include "paramo/v1/monitor.pb.h"
#include "server/coordinator/monitor/job_gauges.h"

namespace paramo {
namespace {

using ::testing::ElementsAre;
using ::testing::HasSubstr;
using ::testing::IsEmpty;

// A job of two workers, which train 10 examples in a step. Only the second one
// has a loss.
struct TrainingJob {
  v1::JobReport Report() const {
    v1::JobReport job;
    job.mutable_spec()->set_name(name);
    job.mutable_state()->set_id(id);
    job.mutable_state()->set_phase(phase);
    job.set_is_listing(is_listing);
    job.set_error(error);
    if (first_job != 0) {
      job.mutable_spec()->set_definition("job\n# data fingerprint 1\n");
      job.set_first_job(first_job);
    }
    job.set_examples(20 * steps);
    for (const uint32_t rank : {0, 1}) {
      v1::WorkerReport& worker = *job.add_workers();
      worker.set_worker(rank);
      worker.set_join_id(pid + rank);
      worker.set_live(is_live);
      v1::WorkerProgress& progress = *worker.mutable_progress();
      progress.set_clock(steps);
      progress.set_examples(10 * steps);
      progress.set_loss(steps > 0 ? rank * 0.5 : 0);
      progress.set_model(model);
      progress.set_run_label(label);
      progress.set_begins_run(begins_run && rank == 1);
      progress.set_run_id(run_id);
      progress.set_reports_end(reports_end);
    }
    return job;
  }

  std::string name = "ranker-job";
  std::string model = {};
  std::string label = {};
  uint32_t id = 1;
  int64_t pid = 100;
  bool is_listing = false;
  bool is_live = true;
  v1::JobPhase phase = v1::JOB_PHASE_RUNNING;
  uint64_t steps = 0;
  uint32_t first_job = 0;  // makes it a job of paramo-worker
  bool begins_run = false;
  std::string error = {};
  uint64_t run_id = 0;
  bool reports_end = false;
};

class HistoryTest : public ::testing::Test {
 protected:
  absl::Time date() const { return absl::UnixEpoch() + now_; }

  // Takes a sample a second later, and stores what is due.
  void Sample(const std::vector<TrainingJob>& jobs) {
    now_ += absl::Seconds(1);
    v1::ListJobsReply reply;
    for (const TrainingJob& job : jobs) *reply.add_jobs() = job.Report();
    history_->Sample(reply, has_model_, now_, date());
    Store(/*all=*/false);
  }

  void Train(TrainingJob& job, int steps) {
    for (int i = 0; i < steps; ++i) {
      ++job.steps;
      Sample({job});
    }
  }

  void End(TrainingJob job, v1::JobPhase phase = v1::JOB_PHASE_DONE) {
    job.is_live = false;
    job.phase = phase;
    Sample({job});
  }

  void Evaluate(const TrainingJob& job, const std::string& name, double value) {
    v1::RunMetric metric;
    metric.set_name(name);
    metric.set_value(value);
    history_->Record(job.Report(), {metric}, has_model_, date());
  }

  // As a worker that fails outside its job, or finishes without an `error`.
  void FailStart(const TrainingJob& job, const std::string& error) {
    v1::WorkerHeartbeatRequest request;
    request.mutable_listing()->set_name(job.name);
    request.mutable_listing()->set_error(error);
    request.mutable_listing()->set_is_failure(!error.empty());
    request.mutable_progress()->set_run_id(job.run_id);
    request.mutable_progress()->set_reports_end(job.reports_end);
    request.mutable_progress()->set_model(job.model);
    request.mutable_progress()->set_run_label(job.label);
    request.mutable_progress()->set_begins_run(job.begins_run);
    history_->RecordEnd(request, has_model_, date());
  }

  std::vector<std::string> Failures() const {
    std::vector<std::string> texts;
    const auto events = history_->events();
    for (const v1::ClusterEvent& event : events->events()) {
      if (event.failure()) texts.push_back(event.text());
    }
    return texts;
  }

  void Store(bool all) {
    for (const auto& [id, run] : history_->TakeChanges(date(), all).runs) {
      store_.erase(History::KeyOfRun(id));
      if (run == nullptr) continue;
      store_[History::KeyOfRun(id)] = run->SerializeAsString();
      ++writes_;
    }
  }

  void Crash() {
    history_ = std::make_unique<History>();
    for (const auto& [key, value] : store_) {
      history_->Load(absl::StripPrefix(key, History::kKeyPrefix), value);
    }
    history_->Resume(now_);
  }

  // For example "monday FINISHED 3 60".
  std::vector<std::string> Summaries() const {
    std::vector<std::string> lines;
    for (const RunPtr& run : history_->ListRuns()) {
      lines.push_back(absl::StrCat(run->label(), " ",
                                   v1::Run::State_Name(run->state()), " ",
                                   run->steps(), " ", run->examples()));
    }
    return lines;
  }

  RunPtr Newest() const { return history_->ListRuns().back(); }

  std::set<std::string> models_ = {"ranker"};
  const std::function<bool(const std::string&)> has_model_ =
      [this](const std::string& name) { return models_.contains(name); };
  absl::Duration now_ = absl::Hours(1);
  std::unique_ptr<History> history_ = std::make_unique<History>();
  std::map<std::string, std::string> store_;
  int writes_ = 0;
};

TEST_F(HistoryTest, CoversALongRunWithBoundedPointsAndWrites) {
  TrainingJob job;
  Train(job, 5000);
  const RunPtr run = Newest();
  EXPECT_EQ(run->points_size(), 157);  // 32 samples in a point
  EXPECT_LE(run->points_size(), kRunPointsMax);
  EXPECT_EQ(run->points(0).step(), 32);
  EXPECT_EQ(run->points().rbegin()->examples(), 100'000);
  for (const v1::JobPoint& point : run->points()) {
    EXPECT_EQ(point.loss(), 0.5);
    EXPECT_EQ(point.examples_per_second(), 20);
    EXPECT_EQ(point.steps_per_second(), 1);
  }
  EXPECT_LT(writes_, 5000 / 60 + 40);
}

TEST_F(HistoryTest, SlowStepsHaveASteadyRateUntilTheyStop) {
  TrainingJob job;
  for (int second = 0; second < 40; ++second) {
    job.steps = std::min(second, 20) / 5;
    Sample({job});
  }
  const RunPtr run = Newest();
  ASSERT_EQ(run->points_size(), 31);  // at 5 s, and from 10 s on
  for (int i = 1; i < run->points_size(); ++i) {
    const v1::JobPoint& point = run->points(i);
    EXPECT_EQ(point.examples_per_second(),
              point.time() - run->started() < 23 ? 4 : 0);
  }
}

TEST_F(HistoryTest, ALabelContinuesItsRunUntilTheRunHasFinished) {
  TrainingJob job = {.model = "ranker", .label = "monday"};
  Train(job, 3);
  End(job, v1::JOB_PHASE_WAITING);
  EXPECT_THAT(Summaries(), ElementsAre("monday INTERRUPTED 3 60"));
  for (const int steps : {2, 4}) {
    ++job.id;
    job.steps = 0;
    Train(job, steps);
    End(job);
  }
  EXPECT_THAT(Summaries(),
              ElementsAre("monday FINISHED 5 100", "monday FINISHED 4 80"));
}

TEST_F(HistoryTest, ALabelDoesNotContinueTheRunOfAnotherModel) {
  models_.insert("wide");
  TrainingJob job = {.model = "ranker", .label = "monday"};
  Train(job, 3);
  End(job, v1::JOB_PHASE_WAITING);
  job = {.model = "wide", .label = "monday", .id = 2};
  Train(job, 2);
  EXPECT_THAT(Summaries(),
              ElementsAre("monday INTERRUPTED 3 60", "monday RUNNING 2 40"));
  EXPECT_EQ(Newest()->model(), "wide");
}

TEST_F(HistoryTest, AStartFromTheBeginningIsANewRunDespiteItsLabel) {
  TrainingJob job = {.model = "ranker", .label = "monday"};
  Train(job, 3);
  End(job, v1::JOB_PHASE_WAITING);
  job = {.model = "ranker", .label = "monday", .id = 2, .begins_run = true};
  Train(job, 2);
  EXPECT_THAT(Summaries(),
              ElementsAre("monday INTERRUPTED 3 60", "monday RUNNING 2 40"));
}

TEST_F(HistoryTest, OnlyTheSuccessorOfAStoppedJobContinuesTheWorkersRun) {
  TrainingJob job = {.label = "live", .first_job = 1};
  Train(job, 3);
  End(job, v1::JOB_PHASE_STOPPED);
  Crash();
  job = {.label = "live", .id = 2, .first_job = 1};
  Train(job, 2);
  End(job, v1::JOB_PHASE_STOPPED);
  job = {.label = "live", .id = 3, .first_job = 3};
  Train(job, 1);
  EXPECT_THAT(Summaries(),
              ElementsAre("live STOPPED 5 100", "live RUNNING 1 20"));
}

TEST_F(HistoryTest, ARunIdDecidesInPlaceOfTheLabel) {
  TrainingJob job = {.label = "a", .begins_run = true, .run_id = 5};
  Train(job, 3);
  End(job, v1::JOB_PHASE_WAITING);
  job = {.label = "b", .id = 2, .begins_run = true, .run_id = 5};
  Train(job, 2);
  End(job, v1::JOB_PHASE_WAITING);
  job = {.label = "a", .id = 3, .run_id = 7};
  Train(job, 1);
  EXPECT_THAT(Summaries(),
              ElementsAre("a INTERRUPTED 5 100", "a RUNNING 1 20"));
}

TEST_F(HistoryTest, ARunThatReportsItsEndOutlastsItsJob) {
  TrainingJob job = {.label = "a", .run_id = 5, .reports_end = true};
  Train(job, 3);
  End(job);
  EXPECT_THAT(Summaries(), ElementsAre("a INTERRUPTED 3 60"));
  FailStart(job, "refused");
  EXPECT_THAT(Summaries(), ElementsAre("a FAILED 3 60"));
  FailStart(job, "");
  EXPECT_THAT(Summaries(), ElementsAre("a FINISHED 3 60"));
}

TEST_F(HistoryTest, TheRepeatOfADayHasAResultUnlessALaterDayIsOpen) {
  const TrainingJob repeat = {.label = "a", .run_id = 5, .reports_end = true};
  FailStart(repeat, "");
  FailStart(repeat, "");
  EXPECT_THAT(Summaries(), ElementsAre("a FINISHED 0 0"));
  TrainingJob job = {.label = "b", .run_id = 7, .reports_end = true};
  Train(job, 3);
  End(job);
  FailStart(repeat, "");
  EXPECT_THAT(Summaries(), ElementsAre("a FINISHED 0 0", "b INTERRUPTED 3 60"));
  FailStart(job, "refused");
  FailStart(repeat, "");
  EXPECT_THAT(Summaries(),
              ElementsAre("a FINISHED 0 0", "b FAILED 3 60", "a FINISHED 0 0"));
}

TEST_F(HistoryTest, AStopEndsOnlyAStartWhoseRunHasNotEnded) {
  TrainingJob job = {.label = "a"};
  v1::WorkerHeartbeatRequest start;
  start.mutable_listing()->set_name(job.name);
  start.mutable_progress()->set_run_label("b");
  history_->RecordStart(start);
  Train(job, 1);
  End(job);
  EXPECT_FALSE(history_->StopStart(job.name, has_model_, date()));
  history_->RecordStart(start);
  EXPECT_TRUE(history_->StopStart(job.name, has_model_, date()));
  EXPECT_THAT(Summaries(), ElementsAre("a FINISHED 1 20", "b STOPPED 0 0"));
}

TEST_F(HistoryTest, AFailedRunKeepsItsReasonUntilItContinues) {
  TrainingJob job = {.label = "monday"};
  Train(job, 3);
  TrainingJob failed = job;
  failed.error = "diverged";
  End(failed, v1::JOB_PHASE_WAITING);
  End(failed, v1::JOB_PHASE_WAITING);
  EXPECT_THAT(Failures(), ElementsAre(HasSubstr("failed in run 1: diverged")));
  Crash();
  EXPECT_THAT(Summaries(), ElementsAre("monday FAILED 3 60"));
  EXPECT_EQ(Newest()->error(), "diverged");
  Train(job, 1);
  EXPECT_THAT(Summaries(), ElementsAre("monday RUNNING 4 80"));
  EXPECT_EQ(Newest()->error(), "");
}

TEST_F(HistoryTest, WorkersThatFailToStartShareARunThatIsNotContinued) {
  TrainingJob job = {.label = "monday", .first_job = 1, .begins_run = true};
  FailStart(job, "torn line");
  FailStart(job, "torn line");
  EXPECT_THAT(Failures(), ElementsAre(HasSubstr("torn line")));
  EXPECT_FALSE(Newest()->is_outdated());
  history_->OnJobStarting(job.name);
  EXPECT_TRUE(Newest()->is_outdated());
  Train(job, 2);
  EXPECT_THAT(Summaries(),
              ElementsAre("monday FAILED 0 0", "monday RUNNING 2 40"));
}

TEST_F(HistoryTest, TheRunOfADeletedJobIsNoLongerItsResult) {
  TrainingJob job = {.model = "ranker"};
  Train(job, 1);
  End(job);
  EXPECT_FALSE(Newest()->is_outdated());
  history_->OnJobDeleted(job.name);
  EXPECT_TRUE(Newest()->is_outdated());
}

TEST_F(HistoryTest, RunsThatShareAJobCountTheirOwnSteps) {
  TrainingJob job = {.label = "first"};
  Train(job, 3);
  job.label = "second";
  Train(job, 2);
  EXPECT_THAT(Summaries(),
              ElementsAre("first INTERRUPTED 3 60", "second RUNNING 2 40"));
}

TEST_F(HistoryTest, ListedWorkersKeepTheirRunThroughARestart) {
  TrainingJob job = {.id = 7, .is_listing = true};
  Train(job, 100);
  Crash();
  job.id = 1;
  Train(job, 10);
  EXPECT_THAT(Summaries(), ElementsAre(" RUNNING 110 2200"));
  Store(/*all=*/true);
  Crash();
  job.steps = 0;  // restarted workers, which list themselves with new ids
  job.pid += 2;
  Train(job, 2);
  EXPECT_THAT(Summaries(),
              ElementsAre(" INTERRUPTED 110 2200", " RUNNING 2 40"));
}

TEST_F(HistoryTest, AnOutageOfTheCoordinatorChangesNoRate) {
  TrainingJob job;
  Train(job, 100);
  Crash();
  now_ += absl::Seconds(20);
  job.steps += 20;
  v1::JobReport partial = job.Report();
  partial.mutable_workers(0)->set_unconfirmed(true);
  partial.mutable_workers(0)->mutable_progress()->set_examples(10);
  history_->Record(partial, {}, has_model_, date());
  Train(job, 5);
  const RunPtr run = Newest();
  EXPECT_EQ(run->seconds(), 124);  // since the first step
  EXPECT_EQ(run->steps(), 125);
  for (const v1::JobPoint& point : run->points()) {
    EXPECT_LE(point.examples_per_second(), 20);
  }
}

TEST_F(HistoryTest, ARunWhoseWorkersDoNotReturnIsInterrupted) {
  TrainingJob job;
  Train(job, 2);
  Crash();
  Sample({});
  EXPECT_EQ(Newest()->state(), v1::Run::RUNNING);
  now_ += absl::Minutes(1);
  Sample({});
  EXPECT_EQ(Newest()->state(), v1::Run::INTERRUPTED);
}

TEST_F(HistoryTest, TotalsAreExactThroughCrashesOfTheCoordinator) {
  for (unsigned seed = 0; seed < 30; ++seed) {
    SCOPED_TRACE(absl::StrCat("seed ", seed));
    std::mt19937 random(seed);
    store_.clear();
    Crash();
    std::vector<std::string> expected;
    TrainingJob job = {.model = "ranker", .is_listing = seed % 2 == 0};
    for (int day = 0; day < 3; ++day) {
      job.label = absl::StrCat("day", day);
      job.steps = 0;
      job.pid += 2;
      ++job.id;
      for (int part = 0; part < 4; ++part) {
        Train(job, 1 + static_cast<int>(random() % 40));
        if (random() % 2 == 0) continue;
        Crash();
        job.id += job.is_listing;
      }
      Train(job, 1);
      End(job);
      expected.push_back(absl::StrCat(job.label, " FINISHED ", job.steps, " ",
                                      20 * job.steps));
    }
    Crash();
    EXPECT_EQ(Summaries(), expected);
  }
}

TEST_F(HistoryTest, MetricsAreBoundedAndKeepTheirEnds) {
  TrainingJob job;
  for (int i = 1; i <= 1000; ++i) {
    Train(job, 1);
    Evaluate(job, "auc", i);
    Evaluate(job, "auc", i);  // from the second worker
  }
  EXPECT_LE(Newest()->metrics_size(), kRunMetricsMax);
  EXPECT_EQ(Newest()->metrics(0).value(), 1);
  EXPECT_EQ(Newest()->metrics().rbegin()->step(), 1000);
  EXPECT_EQ((Newest()->metrics().rbegin() + 1)->step(), 997);  // a stride of 4
  for (int i = 0; i < 100; ++i) Evaluate(job, absl::StrCat("other", i), 1);
  std::set<std::string> names;
  const RunPtr run = Newest();
  for (const v1::RunMetric& metric : run->metrics())
    names.insert(metric.name());
  EXPECT_EQ(names.size(), kRunMetricNamesMax);
}

using Curve = std::vector<std::pair<uint64_t, double>>;  // steps and values

// Returns the first value, every stride-th one after it, and the last.
Curve Thin(const Curve& all, size_t stride) {
  Curve kept;
  for (size_t i = 0; i < all.size(); ++i) {
    if (i % stride == 0 || i + 1 == all.size()) kept.push_back(all[i]);
  }
  return kept;
}

Curve CurveOf(const v1::Run& run, const std::string& name) {
  Curve curve;
  for (const v1::RunMetric& metric : run.metrics()) {
    if (metric.name() != name) continue;
    curve.emplace_back(metric.step(), metric.value());
  }
  return curve;
}

// Returns the values of some steps, and adds them to `curves`. The first name
// is the most frequent, and values repeat often, even at one step.
std::vector<v1::RunMetric> EvaluateAtRandom(
    TrainingJob& job, std::mt19937& random,
    std::map<std::string, Curve>& curves) {
  std::vector<v1::RunMetric> metrics;
  for (int steps = 1 + static_cast<int>(random() % 8); steps > 0; --steps) {
    job.steps += 1 + random() % 5;
    std::map<std::string, uint32_t> counts;
    for (int values = static_cast<int>(random() % 4); values > 0; --values) {
      v1::RunMetric& metric = metrics.emplace_back();
      metric.set_name(absl::StrCat("m", std::countr_zero(random() | 16)));
      metric.set_value(static_cast<double>(random() % 2));
      metric.set_worker_step(job.steps);
      metric.set_repetition(counts[metric.name()]++);
      curves[metric.name()].emplace_back(job.steps, metric.value());
    }
  }
  job.steps += random() % 100;  // until the heartbeat
  return metrics;
}

TEST_F(HistoryTest, MetricsAreAnEvenSampleOfAllReportedValues) {
  for (unsigned seed = 0; seed < 12; ++seed) {
    SCOPED_TRACE(absl::StrCat("seed ", seed));
    std::mt19937 random(seed);
    store_.clear();
    Crash();
    TrainingJob job;
    std::map<std::string, Curve> curves;
    for (unsigned beat = 0; beat < 5 + 25 * seed; ++beat) {
      const auto metrics = EvaluateAtRandom(job, random, curves);
      // A peer reports the same values, or the worker repeats its heartbeat.
      for (int sent = 1 + static_cast<int>(random() % 2); sent > 0; --sent) {
        history_->Record(job.Report(), metrics, has_model_, date());
      }
      if (random() % 20 != 0) continue;
      Store(/*all=*/true);
      Crash();
    }
    const RunPtr run = Newest();
    EXPECT_LE(run->metrics_size(), kRunMetricsMax);
    size_t total = 0;
    for (const auto& [name, all] : curves) total += all.size();
    // A metric is thinned only if it has more than its share of the room.
    const size_t kept_min =
        total <= kRunMetricsMax ? total : kRunMetricsMax / curves.size() / 2;
    for (const auto& [name, all] : curves) {
      const Curve kept = CurveOf(*run, name);
      ASSERT_GE(kept.size(), std::min(all.size(), kept_min)) << name;
      size_t stride = 1;
      while (Thin(all, stride).size() > kept.size()) stride *= 2;
      EXPECT_EQ(kept, Thin(all, stride)) << name;
    }
  }
}

TEST_F(HistoryTest, ASweepThinsOtherRunsButDisplacesOnlyItsOwn) {
  TrainingJob daily = {.model = "ranker", .label = "monday"};
  Train(daily, 200);
  End(daily);
  for (uint32_t trial = 0; trial < kEndedRunsMax + 10; ++trial) {
    TrainingJob job = {.name = "sweep", .id = 2 + trial};
    Train(job, 1);
    End(job);
  }
  Crash();
  const std::vector<RunPtr> runs = history_->ListRuns();
  ASSERT_EQ(runs.size(), kEndedRunsMax);
  EXPECT_EQ(runs[0]->label(), "monday");
  EXPECT_EQ(runs[0]->points_size(), 25);
  EXPECT_EQ(runs[0]->points().rbegin()->step(), 200);
}

TEST_F(HistoryTest, RunsAreDeletedWithTheirModelOrElseWithTheirJob) {
  TrainingJob with_model = {.model = "ranker", .label = "kept"};
  TrainingJob plain = {.name = "plain", .model = "absent", .id = 2};
  for (TrainingJob* job : {&with_model, &plain}) {
    Train(*job, 1);
    End(*job);
  }
  EXPECT_FALSE(history_->OnJobDeleted("ranker-job"));
  EXPECT_TRUE(history_->OnJobDeleted("plain"));
  EXPECT_THAT(Summaries(), ElementsAre("kept FINISHED 1 20"));
  models_.clear();
  history_->OnTablesDropped(has_model_);
  Store(/*all=*/false);
  EXPECT_THAT(store_, IsEmpty());
}

TEST_F(HistoryTest, ARunContinuesUnderTheNewNameOfItsModel) {
  TrainingJob job = {.model = "ranker", .label = "monday"};
  Train(job, 3);
  End(job, v1::JOB_PHASE_WAITING);
  models_ = {"wide"};
  history_->OnTableRenamed("ranker.model", "wide.model");
  history_->OnJobDeleted("ranker-job");
  Store(/*all=*/false);
  Crash();
  history_->OnTablesDropped(has_model_);
  job = {.name = "wide-job", .model = "wide", .label = "monday", .id = 2};
  Train(job, 2);
  EXPECT_THAT(Summaries(), ElementsAre("monday RUNNING 5 100"));
  EXPECT_EQ(Newest()->model(), "wide");
}

TEST_F(HistoryTest, SkipsUnreadableEntriesAndRefusesLongLabels) {
  history_->Load("run/1", "\xff");
  history_->Load("run/2", "");  // of the run 0
  EXPECT_THAT(Summaries(), IsEmpty());
  v1::WorkerHeartbeatRequest beat;
  beat.mutable_progress()->set_run_label(std::string(kRunLabelBytesMax, 'x'));
  EXPECT_TRUE(History::Check(beat).ok());
  *beat.mutable_progress()->mutable_run_label() += 'x';
  EXPECT_THAT(std::string(History::Check(beat).message()), HasSubstr("label"));
}

TEST_F(HistoryTest, OnlyTheNewestJobsHaveGauges) {
  std::vector<TrainingJob> jobs;
  v1::Overview overview;
  for (uint32_t id = 1; id <= kJobGaugesMax + 1; ++id) {
    jobs.push_back({.name = absl::StrCat("job", id), .id = id, .steps = 1});
    *overview.add_jobs() = jobs.back().Report();
  }
  Sample(jobs);
  MetricsRegistry metrics;
  JobGauges gauges(metrics);
  gauges.Set(overview, history_->ListRuns(), absl::ToDoubleSeconds(now_));
  const std::string page = metrics.PrometheusText();
  EXPECT_THAT(page, HasSubstr("paramo_job_loss{training_job=\"job2\"} 0.5"));
  EXPECT_THAT(page, ::testing::Not(HasSubstr("\"job1\"")));
}

TEST_F(HistoryTest, AFinishedRunKeepsItsHeldOutGaugesForTenMinutes) {
  TrainingJob job;
  Train(job, 1);
  Evaluate(job, "auc", 0.5);
  Evaluate(job, "auc", 0.75);
  End(job);
  MetricsRegistry metrics;
  JobGauges gauges(metrics);
  const auto page_after = [&](double seconds) {
    gauges.Set({}, history_->ListRuns(), absl::ToDoubleSeconds(now_) + seconds);
    return metrics.PrometheusText();
  };
  EXPECT_THAT(page_after(599), HasSubstr("\"ranker-job\"} 1\n"));
  EXPECT_THAT(page_after(599), HasSubstr("} 0.75\n"));
  EXPECT_THAT(page_after(601), ::testing::Not(HasSubstr("ranker-job")));
}

}  // namespace
}  // namespace paramo
