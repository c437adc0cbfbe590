#include "tests/sim/older_disks.h"

#include "absl/strings/str_cat.h"
#include "tests/sim/world.h"

namespace paramo::sim {

void OlderDisks::Start() {
  if (is_stopped_) return;
  Loop& loop = world_.loop();
  Server& server =
      *world_.servers()[loop.Between(0, world_.servers().size() - 1)];
  loop.After(loop.Between(20, 200) * kMilli,
             [this, &server, copy = server.disk()] { PutBack(server, copy); });
  loop.After(loop.Between(20, 300) * kMilli, [this] { Start(); });
}

void OlderDisks::PutBack(Server& server, const Disk& copy) {
  if (is_stopped_ || !server.alive() || !IsCoveredByGuarantee(server, copy))
    return;
  ++world_.result().faults["disk went back"];
  world_.Trace(absl::StrCat("disk went back: ", server.node()));
  server.GoBackTo(copy);
  world_.loop().After(world_.loop().Between(1, 400) * kMilli, [&server] {
    if (!server.alive()) server.Start();
  });
}

// The product refuses a disk from before a change of the cluster state. It
// finds any other older disk if the coordinator has stored a later commit.
bool OlderDisks::IsCoveredByGuarantee(Server& server, const Disk& copy) const {
  if (copy.incarnation != server.disk().incarnation ||
      copy.promises != server.disk().promises ||
      copy.stopped != server.disk().stopped) {
    return false;
  }
  bool loses_records = false;
  for (const auto& [shard, earlier] : Disk(copy).Recover()) {
    const Replica& replica = server.shard(shard)->replica();
    const Lsn last = earlier.applied.lsn + earlier.tail.size();
    const uint32_t crc = earlier.tail.empty()
                             ? earlier.applied.crc
                             : earlier.tail.back().header.crc32c;
    if (earlier.history != replica.history() || replica.CrcOf(last) != crc)
      return false;
    if (last == replica.last()) continue;
    const CommitPosition& stored = world_.coordinator().stored_committed(shard);
    if (stored.history != earlier.history || stored.lsn <= last) return false;
    loses_records = true;
  }
  return loses_records;
}

}  // namespace paramo::sim
