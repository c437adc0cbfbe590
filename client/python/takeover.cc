// Sessions and shards, for paramo/torch/data.
#include "paramo/takeover.h"

#include <pybind11/pybind11.h>
#include <pybind11/stl.h>

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "client/python/bind.h"
#include "client/python/buffer.h"
#include "client/python/errors.h"
#include "client/python/handle.h"
#include "client/python/wait.h"

namespace py = pybind11;

namespace paramo::python {
namespace {

// Returns the job's id and a list with the fields of each JobSession.
py::tuple ListSessions(ClusterHandle& cluster, const std::string& job,
                       bool fetch) {
  const JobSessions found =
      fetch ? ValueOrRaise(AwaitBlocking([use = cluster.Open(), job] {
        return FetchJobSessions(**use, job);
      }))
            : KnownJobSessions(**cluster.Open(), job);
  py::list members;
  for (const JobSession& member : found.members) {
    members.append(py::make_tuple(member.session, member.rank, member.live,
                                  member.gone, member.silent,
                                  member.silent_ms));
  }
  return py::make_tuple(found.job, members);
}

void Fence(ClusterHandle& cluster, uint64_t session, const Table& table,
           const std::vector<uint64_t>& keys) {
  RaiseUnlessOk(AwaitBlocking([use = cluster.Open(), session, table, keys] {
    return FenceSession(**use, session, table, keys);
  }));
}

// Returns one uint32 per key.
py::bytes ListShards(uint32_t table, py::handle keys, uint32_t shard_count) {
  Borrowed memory;
  const std::vector<uint32_t> shards =
      ShardsOfKeys(table, memory.Keys(keys), shard_count);
  return {reinterpret_cast<const char*>(shards.data()),
          shards.size() * sizeof(uint32_t)};
}

}  // namespace

void BindTakeover(py::module_& module) {
  module.def("job_sessions", &ListSessions);
  module.def("own_session", [](ClusterHandle& cluster) {
    return OwnSession(**cluster.Open());
  });
  module.def("fence_session", &Fence);
  module.def("shards_of_keys", &ListShards);
}

}  // namespace paramo::python
