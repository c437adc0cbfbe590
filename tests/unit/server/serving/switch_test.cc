// Concurrent lookups while replicas in this process switch versions.
#include <gtest/gtest.h>
#include <netinet/in.h>
#include <sys/socket.h>

#include <atomic>
#include <cstring>
#include <filesystem>
#include <numeric>
#include <thread>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "absl/time/clock.h"
#include "client/records/format.h"
#include "common/base/check.h"
#include "common/base/descriptor.h"
#include "common/base/random.h"
#include "common/versions/registry.h"
#include "paramo/serving.h"
#include "paramo/v1/manifest.pb.h"
#include "server/serving/replica.h"

namespace paramo::serving {
namespace {

using RowValues = std::map<Key, std::vector<float>>;

constexpr Key kKeyCount = 200;

// Version v sets the keys that are multiples of v to v.
float ValueAt(Key key, uint64_t version) {
  while (key % version != 0) --version;
  return static_cast<float>(version);
}

// Writes versions of a model "m" with a table "rows", without a cluster.
class Publisher {
 public:
  explicit Publisher(const std::string& url)
      : registry_(versions::Registry::Open(url, "m").value()) {
    snapshot_.set_id(1);
    AddTable("rows", /*dim=*/1, /*seed=*/1);
    AddLayer(AddTable("m.model", kRecordTableDim, kRecordStoreSeed),
             MakeRecordRows());
  }

  uint64_t PublishAndPromote() {
    const uint64_t number = snapshot_.tables(0).layers_size() + 1;
    versions::Version version;
    version.snapshot = absl::StrCat("v", number);
    version.snapshot_id = number;
    snapshot_.set_id(number);
    snapshot_.set_name(version.snapshot);
    RowValues rows;
    for (Key key = 0; key < kKeyCount; key += number) {
      rows[key] = {static_cast<float>(number)};
    }
    AddLayer(*snapshot_.mutable_tables(0), rows);
    const std::string file = "manifests/" + version.snapshot + ".manifest";
    PARAMO_CHECK(registry_.store().Put(file, EncodeManifest(snapshot_)).ok());
    return Move([&](versions::VersionList& list, versions::AliasMove& move) {
      return list.Promote(absl::StrCat(list.Add(version).value()), move);
    });
  }

  uint64_t RollBack() {
    return Move([](versions::VersionList& list, versions::AliasMove& move) {
      return list.RollBack(move);
    });
  }

 private:
  static RowValues MakeRecordRows() {
    RowValues rows;
    const auto put = [&](Key key, const std::string& bytes) {
      rows[key].resize(kRecordTableDim);
      PackBytes(bytes, rows[key]);
      return records::Extent{key, bytes.size(), records::Checksum(bytes)};
    };
    const records::Extent manifest =
        put(records::kFirstChunkKey,
            R"({"format":1,"origin":"m","dense":"servers","entries":{}})");
    const records::Extent directory =
        put(records::kFirstChunkKey + 1,
            records::EncodeDirectory({{"manifest", {1, manifest}}}));
    put(1, records::EncodeCommit({1, directory, {1}}));
    return rows;
  }

  v1::ManifestTable& AddTable(const char* name, uint32_t dim, uint64_t seed) {
    v1::ManifestTable& table = *snapshot_.add_tables();
    table.mutable_spec()->set_name(name);
    table.mutable_spec()->set_dim(dim);
    table.mutable_spec()->set_seed(seed);
    return table;
  }

  void AddLayer(v1::ManifestTable& table, const RowValues& rows) {
    std::string record(RowRecordBytes(table.spec().dim(), 0), '\0');
    ChunkWriter writer(registry_.store(), snapshot_.id(), record.size(),
                       /*chunk_bytes_max=*/2048);
    for (const auto& [key, values] : rows) {
      std::memcpy(record.data(), &key, sizeof key);
      std::memcpy(&record[RowRecordBytes(0, 0)], values.data(),
                  values.size() * sizeof(float));
      PARAMO_CHECK(writer.Append(record).ok());
    }
    v1::ManifestLayer& layer = *table.add_layers();
    layer.set_snapshot_id(snapshot_.id());
    const std::vector<Chunk> chunks = writer.Finish().value();
    for (const Chunk& chunk : chunks) ToProto(chunk, layer.add_rows());
  }

  uint64_t Move(const std::function<absl::Status(versions::VersionList&,
                                                 versions::AliasMove&)>& how) {
    versions::AliasMove move;
    move.alias = "production";
    const auto change = [&](auto& list) { return how(list, move); };
    return registry_.Update(change).value().aliases.at(move.alias).back();
  }

  versions::Registry registry_;
  v1::Manifest snapshot_;
};

// Two shards with two replicas each, of which one serves from disk.
class SwitchTest : public testing::Test {
 protected:
  static constexpr uint32_t kReplicaCount = 4;

  SwitchTest() {
    publisher_.PublishAndPromote();
    for (uint32_t i = 0; i < kReplicaCount; ++i) ReservePort();
    for (uint32_t i = 0; i < kReplicaCount; ++i) Restart(i);
  }

  ~SwitchTest() override {
    {
      std::vector<std::jthread> stops;
      stops.reserve(kReplicaCount);
      for (auto& one : replicas_) stops.emplace_back([&one] { one.reset(); });
    }
    std::error_code ignored;
    std::filesystem::remove_all(folder_, ignored);
  }

  void ReservePort() {
    const int fd = ports_.emplace_back(socket(AF_INET, SOCK_STREAM, 0)).get();
    const int on = 1;
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    sockaddr_in address = {AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {}};
    socklen_t size = sizeof address;
    auto* generic = reinterpret_cast<sockaddr*>(&address);
    PARAMO_CHECK(bind(fd, generic, size) == 0);
    PARAMO_CHECK(getsockname(fd, generic, &size) == 0);
    addresses_.push_back(absl::StrCat("127.0.0.1:", ntohs(address.sin_port)));
  }

  void Restart(uint32_t index) {
    ReplicaOptions options;
    options.model = "m";
    options.store = options.data_dir = folder_;
    options.listen = addresses_[index];
    options.row_bytes_max = index < 2 ? 1 << 20 : 0;
    options.read_threads = 2;
    options.shards = 2;
    options.peers = addresses_;
    options.replica = index;
    options.poll_interval = absl::Milliseconds(10 + 30 * index);
    options.grace = absl::Milliseconds(300);
    replicas_[index].reset();
    replicas_[index] = Replica::Start(options).value();
  }

  // Also waits for some lookups at that version.
  void AwaitVersion(const Replicas& client, uint64_t version) const {
    const auto has_switched = [&](const ServingStatus& status) {
      return status.version == version;
    };
    while (!HasFailure() &&
           !(std::ranges::all_of(client.FetchStatus(), has_switched) &&
             last_read_ == version)) {
      absl::SleepFor(absl::Milliseconds(20));
    }
  }

  // Reads the current version, and then the one that it read before.
  void ReadUntil(const std::stop_token& stop, const Replicas& client) {
    std::vector<Key> keys(kKeyCount);
    std::iota(keys.begin(), keys.end(), 0);
    const ServedKeys table = {"rows", keys};
    uint64_t previous = 1;
    while (!stop.stop_requested()) {
      for (const uint64_t pin : {uint64_t{0}, previous}) {
        const auto got = client.Lookup({&table, 1}, {.version = pin});
        ASSERT_TRUE(got.ok()) << got.status().ToString();
        if (pin == 0) last_read_ = previous = got->version;
        for (const Key key : keys) {
          ASSERT_EQ(got->tables[0].values[key],
                    ValueAt(key, pin == 0 ? previous : pin));
        }
      }
      const float query = 1;
      const auto best =
          client.TopK({.table = "rows", .queries = {&query, 1}, .k = 2},
                      {.version = previous});
      ASSERT_TRUE(best.ok()) << best.status().ToString();
      ASSERT_EQ(best->keys, (std::vector<Key>{0, previous}));
    }
  }

  const std::string folder_ =
      absl::StrCat(testing::TempDir(), "serving-", MakeRandomId());
  Publisher publisher_{folder_};
  std::vector<Descriptor> ports_;
  std::vector<std::string> addresses_;
  std::array<std::unique_ptr<Replica>, kReplicaCount> replicas_;
  std::atomic<uint64_t> last_read_ = 0;
};

TEST_F(SwitchTest, NoLookupFailsOrMixesVersions) {
  const Replicas client =
      *Replicas::Open({.addresses = absl::StrJoin(addresses_, ","),
                       .deadline = std::chrono::minutes(2)});
  std::array<std::jthread, 3> readers;
  for (std::jthread& reader : readers) {
    reader = std::jthread(
        [&](const std::stop_token& stop) { ReadUntil(stop, client); });
  }
  for (uint32_t round = 0; round < kReplicaCount; ++round) {
    AwaitVersion(client, publisher_.PublishAndPromote());
    const uint64_t next = publisher_.PublishAndPromote();
    Restart(round);
    AwaitVersion(client, next);
    AwaitVersion(client, publisher_.RollBack());
  }
}

}  // namespace
}  // namespace paramo::serving
