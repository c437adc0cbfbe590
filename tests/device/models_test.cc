#include <algorithm>
#include <cmath>
#include <map>
#include <span>
#include <tuple>
#include <utility>
#include <vector>

#include "common/base/log.h"
#include "common/base/random.h"
#include "tests/device/device_fixture.h"
#include "tests/device/gpu_work.h"
#include "worker/compute/tensor_buffer.h"
#include "worker/model/device/device_models.h"

namespace paramo {
namespace {

// Parameters or gradients by table, key and column.
using Values = std::map<std::tuple<size_t, uint64_t, size_t>, float>;

struct Outcome {
  double loss = 0;
  Values gradients;
  std::vector<float> predictions;
  std::vector<size_t> reported;  // to the listener
};

// The buffers of one step. Parameters not yet in `values` get seeded values.
class Buffers {
 public:
  explicit Buffers(Values& values) : values_(values) {}
  Buffers(Values& values, const std::vector<SparseTable>& tables,
          const SparseStep& step)
      : Buffers(values) {
    for (size_t t = 0; t < tables.size(); ++t) {
      AddTable(step.parts[t].keys, tables[t].dim);
    }
  }

  void AddTable(const std::vector<uint64_t>& keys, size_t dim) {
    std::vector<float>& table = storage_.emplace_back();
    for (const uint64_t key : keys) {
      BitGen random(Mix64(key) + rows.size());
      for (size_t d = 0; d < dim; ++d) {
        names_.emplace_back(rows.size(), key, d);
        values_.emplace(names_.back(), random.Uniform() - 0.4);
        table.push_back(values_[names_.back()]);
      }
    }
    rows.emplace_back(table);
    gradients.emplace_back(storage_.emplace_back(keys.size() * dim, NAN));
  }

  // Moves the rows and the gradients to pinned memory, as a worker has them.
  void Pin(DeviceGroup* devices) {
    std::vector<size_t> sizes;
    sizes.reserve(rows.size());
    for (const auto table : rows) sizes.push_back(table.size());
    pinned_.assign(2, TensorBuffer(devices));
    for (TensorBuffer& buffer : pinned_) buffer.Resize(sizes);
    for (size_t t = 0; t < rows.size(); ++t) {
      std::ranges::copy(rows[t], pinned_[0].tensors()[t].begin());
      rows[t] = pinned_[0].tensors()[t];
      gradients[t] = pinned_[1].tensors()[t];
      std::ranges::fill(gradients[t], NAN);
    }
  }

  Values NamedGradients() const {
    Values named;
    auto name = names_.begin();
    for (const auto table : gradients) {
      for (const float value : table) named[*name++] = value;
    }
    return named;
  }

  std::vector<std::span<const float>> rows;
  std::vector<std::span<float>> gradients;

 private:
  Values& values_;
  std::vector<Values::key_type> names_;
  std::vector<std::vector<float>> storage_;
  std::vector<TensorBuffer> pinned_;
};

// One step on seeded examples. With `interrupt`, the model works on another
// batch between preparing and computing, as it does for an evaluation.
struct Step {
  DeviceGroup* devices;
  Values& values;
  size_t examples = 7;
  bool interrupt = false;
  bool predict = true;
  bool pinned = false;
};

Outcome RunMlp(const Step& s) {
  const std::vector<size_t> widths = {5, 8, 6, 3};
  const auto cpu = MakeCpuCompute();
  const auto model =
      s.devices ? MakeDeviceMlp(widths, *s.devices) : MakeMlp(widths, *cpu);
  BitGen random(s.examples);
  Batch batch;
  batch.size = s.examples;
  batch.features.resize(s.examples * 5);
  batch.labels.resize(s.examples);
  for (float& x : batch.features) x = random.Uniform() * 4 - 2;
  for (int32_t& label : batch.labels) label = random.Below(3);
  Buffers b(s.values);
  for (const TensorInfo& t : model->tensors()) b.AddTable({0}, t.elements());
  if (s.pinned) b.Pin(s.devices);
  Outcome out;
  model->SetGradientListener([&](size_t t) {
    EXPECT_FALSE(std::isnan(b.gradients[t].back()));
    out.reported.push_back(t);
  });
  std::vector<int32_t> labels(s.examples);
  model->Prefetch(batch);
  if (s.interrupt) model->Predict(b.rows, 1, b.rows[0].data(), labels.data());
  out.loss = model->Gradients(b.rows, batch, b.gradients);
  out.gradients = b.NamedGradients();
  if (!s.predict) return out;
  model->Predict(b.rows, s.examples, batch.features.data(), labels.data());
  out.predictions.assign(labels.begin(), labels.end());
  return out;
}

std::unique_ptr<FeatureModel> MakeOn(DeviceGroup* devices,
                                     const FeatureModelOptions& options) {
  return devices ? MakeDeviceFeatureModel(options, *devices)
                 : MakeFeatureModel(options);
}

// Example e has e % 6 features, so the first has none. Keys repeat.
template <size_t kDim, size_t kFields, bool kWeighted = false,
          bool kRegression = false, bool kJoined = false>
Outcome RunFeatures(const Step& s) {
  const ModelKind* kind = kDim > 0 ? &kDeepFm : &kLogistic;
  const auto model = MakeOn(s.devices, {kind, kDim, kFields, {6, 4}});
  BitGen random(s.examples);
  std::vector<uint64_t> offsets = {0}, keys;
  std::vector<float> values;
  std::vector<uint32_t> fields;
  std::vector<int32_t> labels;
  for (size_t e = 0; e < s.examples; ++e) {
    for (size_t i = 0; i < e % 6; ++i) {
      keys.push_back(Mix64(random.Below(9)));
      values.push_back(random.Uniform() * 3 - 1);
      if (kFields > 1) fields.push_back(random.Below(kFields));
    }
    offsets.push_back(keys.size());
    labels.push_back(random.Below(2));
  }
  std::vector<float> targets(kRegression ? s.examples : 0);
  std::vector<float> weights(kWeighted ? s.examples : 0);
  for (float& target : targets) target = random.Uniform() - 0.5;
  for (float& weight : weights) weight = random.Below(4) * 0.5f;
  const FeatureBatch batch{offsets, keys,    values, fields,
                           labels,  targets, weights};
  SparseStep step, other;
  model->Prepare(batch, step);
  if (s.interrupt) {
    const std::vector<uint64_t> one_example = {0, 1};
    const uint64_t key = 5;
    const float value = 2;
    model->Prepare({one_example, {&key, 1}, {&value, 1}, {}, {}}, other);
  }
  std::vector<SparseTable> tables = model->tables();
  if (kJoined) {
    tables[kWeightTable].dim += std::exchange(tables[kEmbeddingTable].dim, 0);
  }
  Buffers b(s.values, tables, step);
  if (s.pinned) b.Pin(s.devices);
  Outcome out;
  model->SetGradientListener([&](size_t t) { out.reported.push_back(t); });
  out.loss = model->Gradients(batch, step, b.rows, b.gradients);
  out.gradients = b.NamedGradients();
  if (!s.predict) return out;
  out.predictions.resize(s.examples);
  model->Scores(batch, step, b.rows, std::span(out.predictions));
  return out;
}

Outcome RunLink(const Step& s) {
  PackageGraph graph;
  for (uint32_t node = 0; node < 11; ++node) {
    graph.keys.push_back(Mix64(node));
    graph.train.push_back({node / 2, node});
  }
  const auto model = s.devices
                         ? MakeDeviceLinkPrediction(graph, 3, 2, 1, *s.devices)
                         : MakeLinkPrediction(graph, 3, 2, 1);
  Batch batch;
  batch.size = s.examples;
  for (size_t e = 0; e < s.examples; ++e) batch.indices.push_back(e * 3 % 11);
  Batch next = batch;
  next.number = 1;
  SparseStep step, other;
  model->Prepare(batch, step);
  if (s.interrupt) model->Prepare(next, other);
  Buffers b(s.values, model->tables(), step);
  if (s.pinned) b.Pin(s.devices);
  const double loss = model->Gradients(batch, step, b.rows, b.gradients);
  return {loss, b.NamedGradients(), {}, {}};
}

constexpr std::pair<const char*, Outcome (*)(const Step&)> kModels[] = {
    {"mlp", RunMlp},
    {"logistic", RunFeatures<0, 1>},
    {"deepfm", RunFeatures<4, 3>},
    {"joined deepfm", RunFeatures<4, 3, false, false, true>},
    {"deepfm without fields", RunFeatures<2, 1>},
    {"weighted deepfm", RunFeatures<2, 2, true>},
    {"weighted regression", RunFeatures<0, 1, true, true>},
    {"link", RunLink}};

void ExpectClose(const Outcome& actual, const Outcome& expected,
                 double relative = 0) {
  EXPECT_NEAR(actual.loss, expected.loss, 1e-5);
  EXPECT_EQ(actual.reported, expected.reported);
  ASSERT_EQ(actual.gradients.size(), expected.gradients.size());
  for (const auto& [name, x] : expected.gradients) {
    ASSERT_NEAR(actual.gradients.at(name), x, 1e-5 + relative * std::abs(x));
  }
  for (size_t i = 0; i < expected.predictions.size(); ++i) {
    ASSERT_NEAR(actual.predictions[i], expected.predictions[i], 1e-5);
  }
}

class ModelTest : public DeviceFixture {};
INSTANTIATE_TEST_SUITE_P(Cpu, ModelTest, ::testing::Values("cpu"));
INSTANTIATE_TEST_SUITE_P(One, ModelTest, ::testing::Values("cuda"));
INSTANTIATE_TEST_SUITE_P(Two, ModelTest, ::testing::Values("cuda:1,0"));

TEST_P(ModelTest, DeepFmMatchesAWorkedExample) {
  // Keys 1 and 2 have values 1 and 2 and lie in fields 1 and 0.
  //   linear  0.5 + 3 * 1 - 1 * 2                      =  1.5
  //   pair    <(1, 2), (3, -4)> * 1 * 2                = -10
  //   deep    input (6, -8, 1, 2); relu(6 + 2 * 2 + 1) = 11; 11 * 2 - 3 = 19
  const auto model = MakeOn(devices_.get(), {&kDeepFm, 2, 2, {1}});
  const std::vector<uint64_t> offsets = {0, 2}, keys = {1, 2};
  const std::vector<float> values = {1, 2};
  const std::vector<uint32_t> fields = {1, 0};
  const FeatureBatch batch{offsets, keys, values, fields, {}};
  const std::vector<std::vector<float>> tables = {
      {3, -1}, {0.5}, {1, 2, 3, -4}, {1, 0, 0, 2}, {1}, {2}, {-3}};
  const std::vector<std::span<const float>> rows(tables.begin(), tables.end());
  SparseStep step;
  model->Prepare(batch, step);
  float score = 0;
  model->Scores(batch, step, rows, {&score, 1});
  EXPECT_EQ(score, 10.5f);
}

TEST_P(ModelTest, GradientsEqualFiniteDifferences) {
  for (const auto& [model, run] : kModels) {
    Values values;
    const Step step{devices_.get(), values};
    size_t large = 0;
    const Outcome outcome = run(step);
    for (const auto& [name, gradient] : outcome.gradients) {
      constexpr float kDelta = 1e-3f;
      const float at = values[name];
      values[name] = at + kDelta;
      const double up = run(step).loss;
      values[name] = at - kDelta;
      const double down = run(step).loss;
      values[name] = at;
      // If one side crosses the kink of a ReLU, only the other side counts.
      const double error =
          std::min({std::abs((up - down) / (2 * kDelta) - gradient),
                    std::abs((up - outcome.loss) / kDelta - gradient),
                    std::abs((outcome.loss - down) / kDelta - gradient)});
      // A loss has about 2e-7 of rounding error, which is up to 2e-4 here.
      ASSERT_LT(error, 3e-4) << model << ", table " << std::get<0>(name);
      large += std::abs(gradient) > 3e-3;
    }
    EXPECT_GT(large, values.size() / 4) << model;
  }
}

class DeviceModelTest : public DeviceFixture {};
INSTANTIATE_TEST_SUITE_P(One, DeviceModelTest, ::testing::Values("cuda"));
INSTANTIATE_TEST_SUITE_P(Two, DeviceModelTest, ::testing::Values("cuda:1,0"));

TEST_P(DeviceModelTest, AgreesWithTheCpu) {
  for (const auto& [model, run] : kModels) {
    for (const size_t examples : {7, 301, 1, 2}) {
      for (const bool interrupt : {false, true}) {
        SCOPED_TRACE(testing::Message() << model << " on " << examples);
        Values values;
        ExpectClose(run({devices_.get(), values, examples, interrupt}),
                    run({nullptr, values, examples}));
      }
    }
  }
}

TEST_P(DeviceModelTest, RepeatsAStepBitForBit) {
  for (const auto& [model, run] : kModels) {
    Values values;
    const Step step{devices_.get(), values, 2100};
    const Outcome first = run(step);
    const Outcome second = run(step);
    EXPECT_EQ(first.loss, second.loss) << model;
    EXPECT_TRUE(first.gradients == second.gradients) << model;
  }
}

TEST_P(DeviceModelTest, PinnedBuffersGiveTheSameBits) {
  for (const auto& [model, run] : kModels) {
    for (const size_t examples : {301, 1}) {
      Values values;
      Step step{devices_.get(), values, examples};
      const Outcome staged = run(step);
      step.pinned = true;
      const Outcome pinned = run(step);
      EXPECT_EQ(pinned.loss, staged.loss) << model;
      EXPECT_TRUE(pinned.gradients == staged.gradients) << model;
      EXPECT_EQ(pinned.predictions, staged.predictions) << model;
    }
  }
}

TEST_P(DeviceModelTest, RoundsGradientsToTheCodec) {
  for (const auto& [codec, error] :
       {std::pair{"f16", 0x1p-11}, {"bf16", 0x1p-8}}) {
    const auto rounding = Open(codec).value();
    Values values;
    const Outcome rounded = RunMlp({rounding.get(), values});
    const Outcome exact = RunMlp({devices_.get(), values});
    ExpectClose(rounded, exact, error);
    EXPECT_FALSE(rounded.gradients == exact.gradients);
  }
}

// These tests use the controls in emulator.h.
class EmulatorTest : public DeviceFixture {
 protected:
  template <typename Function>
  static Function* Find(const char* symbol) {
    return reinterpret_cast<Function*>(
        FindModuleSymbol("paramo_cuda", symbol).value());
  }

  static std::vector<int> Gpus() {
    return DeviceChoice::Parse(GetParam())->ordinals;
  }

  static emulator::GpuWork TakeWork(int gpu) {
    emulator::GpuWork work;
    Find<decltype(emulator::EmulatorTakeWork)>("EmulatorTakeWork")(gpu, &work);
    return work;
  }
};
INSTANTIATE_TEST_SUITE_P(Emulated, EmulatorTest,
                         ::testing::Values("cuda:2", "cuda:1,3"));

TEST_P(EmulatorTest, MeasuresTheLoopOfAThread) {
  Device& device = devices_->device(0);
  const std::vector<float> row(5000);
  TakeWork(Gpus()[0]);
  device.Launch(1, kernel::ArgMax{row.size(), device.Upload<float>(row),
                                  device.Allocate<int32_t>(1)});
  device.Finish();
  EXPECT_GE(TakeWork(Gpus()[0]).thread_blocks_max, row.size());
}

// The models have about ten keys, so both batches fill the pieces of each sum.
// A loop over the examples, or over the uses of a key, would grow 16 times.
TEST_P(EmulatorTest, TheLongestThreadDoesNotGrowWithTheBatch) {
  const int gpu = Gpus()[0];
  for (const auto& [model, run] : kModels) {
    Values values;
    TakeWork(gpu);
    run({devices_.get(), values, 512});
    const size_t small = TakeWork(gpu).thread_blocks_max;
    run({devices_.get(), values, 16 * 512});
    // The margin is for branches that depend on the values.
    EXPECT_LT(TakeWork(gpu).thread_blocks_max, 1.1 * small) << model;
  }
}

TEST_P(EmulatorTest, EachGpuUploadsAndVisitsOnlyItsOwnExamples) {
  constexpr size_t kExamplesPerGpu = 600;
  const auto single = DeviceGroup::Open({{0}}).value();
  for (const auto& [model, run] : kModels) {
    Values values;
    Step step{.devices = single.get(),
              .values = values,
              .examples = kExamplesPerGpu,
              .predict = false};
    TakeWork(0);
    run(step);
    const emulator::GpuWork alone = TakeWork(0);
    for (const int gpu : Gpus()) TakeWork(gpu);
    step.devices = devices_.get();
    step.examples *= devices_->size();
    run(step);
    for (const int gpu : Gpus()) {
      const emulator::GpuWork work = TakeWork(gpu);
      EXPECT_EQ(work.uploaded_bytes, alone.uploaded_bytes) << model;
      EXPECT_LT(work.blocks, 1.02 * alone.blocks) << model;
    }
  }
}

TEST_P(EmulatorTest, AStepWaitsForAGpuAtMostThreeTimes) {
  for (const auto& [model, run] : kModels) {
    Values values;
    for (const int gpu : Gpus()) TakeWork(gpu);
    run({.devices = devices_.get(), .values = values, .predict = false});
    for (const int gpu : Gpus()) {
      const emulator::GpuWork work = TakeWork(gpu);
      EXPECT_GE(work.waits, 1u) << model;
      EXPECT_LE(work.waits, 3u) << model;
      EXPECT_LE(work.downloads, 3u) << model;
    }
  }
}

TEST_P(EmulatorTest, AGrowingBufferFreesItsPinnedMemory) {
  const auto live = Find<size_t()>("EmulatorLiveAllocations");
  const size_t before = live();
  TensorBuffer buffer(devices_.get());
  for (size_t floats = 100; floats < 100000; floats *= 2) {
    buffer.Resize(std::vector<size_t>{floats, 1});
    EXPECT_EQ(live(), before + 1);
  }
}

TEST_P(EmulatorTest, RepeatedStepsDoNotAllocate) {
  const auto allocations = Find<size_t()>("EmulatorTotalAllocations");
  for (const auto& [model, run] : kModels) {
    Values values;
    run({devices_.get(), values});
    const size_t before = allocations();
    run({devices_.get(), values});
    EXPECT_EQ(allocations(), before) << model;
  }
}

TEST_P(EmulatorTest, EveryFailedCallBecomesAStatusAndLeaksNoMemory) {
  devices_.reset();
  SetLog(LogLevel::kWarning, "test");
  const auto fail_call = Find<bool(int)>("EmulatorFailCall");
  const auto live = Find<size_t()>("EmulatorLiveAllocations");
  constexpr std::pair<Outcome (*)(const Step&), bool> kCases[] = {
      {RunMlp, false},
      {RunFeatures<4, 3>, false},
      {RunFeatures<4, 3, false, false, true>, true},
      {RunLink, false}};
  for (const auto& [run, pinned] : kCases) {
    Values values;
    const Outcome expected = run({nullptr, values});
    int call = 1;
    for (;; ++call) {
      ASSERT_EQ(live(), 0u);
      SCOPED_TRACE(call);
      fail_call(call);
      const auto devices = Open();
      const Outcome out = devices.ok() ? run({.devices = devices->get(),
                                              .values = values,
                                              .pinned = pinned})
                                       : Outcome{NAN, {}, {}, {}};
      const absl::Status status =
          devices.ok() ? (*devices)->status() : devices.status();
      const bool all_succeeded = fail_call(0);
      ASSERT_EQ(status.ok(), all_succeeded) << status;
      // A finite loss would let the worker push the gradients.
      if (!std::isnan(out.loss)) {
        ExpectClose(out,
                    {expected.loss, expected.gradients, {}, expected.reported});
      }
      if (all_succeeded) break;
      ASSERT_NE(status.message().find("emulated error"), std::string::npos);
    }
    EXPECT_GT(call, 100);
  }
}

}  // namespace
}  // namespace paramo
