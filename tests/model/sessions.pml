/* Exactly-once on one shard while sessions are released. run.py searches it
 * whole. replication.pml shows that the replicas apply one log, so this model
 * has one log and one applied state.
 *
 * Two sessions have two pushes each. Any push may arrive any number of times and
 * at any time, which covers retries and delayed messages. A release may name any
 * sessions, in any order, as after a coordinator's store was restored. The
 * switches take out one rule each, and run.py expects a counterexample:
 *
 *   NO_RULE_2_12_EXPIRED  A release raises the id up to which missing sessions
 *                         are refused. Else a late first push is applied again.
 *   NO_RULE_2_12_APPLY    That is checked again when a push is applied. Else one
 *                         that was appended behind the release revives the
 *                         session.
 *   NO_RULE_2_12_RESERVE  A session that goes on gets an entry if it has none.
 *                         Else a live client is refused.
 *   NO_RULE_2_12_ONCE     But not if it has expired before. Else it starts again
 *                         from number 1.
 *   NO_RULE_2_13          An idle session keeps its last number. Else a late
 *                         retry is applied again.
 */

#define SESSIONS 2
#define PUSHES 2
#define LOG 3

mtype = { push, release };

/* Appended and not applied: (push, session, number) or (release, highest id,
 * exceptions as bits). */
chan log = [LOG] of { mtype, byte, byte };

/* Replicated, by session id from 1. */
byte expired;
bool present[SESSIONS + 1];
byte last[SESSIONS + 1];
byte answers[SESSIONS + 1];  /* how many of the last numbers have one */

/* The primary's gates. */
bool gate[SESSIONS + 1];
byte appended[SESSIONS + 1];

/* Only for the assertions. */
bool done[(SESSIONS + 1) * (PUSHES + 1)];
bool lapsed[SESSIONS + 1];  /* a release has ended it */
#define DONE(s, n) done[(s) * (PUSHES + 1) + (n)]

byte i, a, b;

inline arrive(s, n) {
  if
  :: !present[s] && !gate[s] && s <= expired -> assert(lapsed[s])
  :: else ->
    if
    :: !gate[s] -> gate[s] = true; appended[s] = last[s]
    :: else
    fi;
    if
    :: n == appended[s] + 1 && len(log) < LOG ->
      log!push, s, n;
      appended[s] = n
    :: n <= last[s] && last[s] - n < answers[s] -> assert(DONE(s, n))
    :: else  /* it waits, or is refused */
    fi
  fi
}

inline apply_push(s, n) {
  if
#ifndef NO_RULE_2_12_APPLY
  :: !present[s] && s <= expired -> assert(lapsed[s])
#else
  :: false
#endif
  :: else ->
    assert(n == last[s] + 1);
    assert(!DONE(s, n));
    DONE(s, n) = true;
    present[s] = true;
    last[s] = n;
    answers[s]++
  fi
}

inline apply_release(up_to, except) {
  for (i : 1 .. up_to) {
    if
    :: except & (1 << (i - 1)) ->
#if defined(NO_RULE_2_12_ONCE)
      present[i] = true
#elif defined(NO_RULE_2_12_RESERVE)
      skip
#else
      present[i] = present[i] || i > expired
#endif
    :: else ->
      lapsed[i] = true;
      present[i] = false;
      last[i] = 0;
      answers[i] = 0;
      gate[i] = false;
      appended[i] = 0
    fi
  }
#ifndef NO_RULE_2_12_EXPIRED
  expired = (up_to > expired -> up_to : expired);
#endif
  i = 0
}

inline drop_gate(s) {
  gate[s] = false;
  appended[s] = 0
}

active proctype shard() {
end:
  do
  :: atomic {
      select(a : 1 .. SESSIONS);
      select(b : 1 .. PUSHES);
      arrive(a, b);
      a = 0; b = 0
    }
  :: atomic {
      len(log) < LOG ->
      select(a : 1 .. SESSIONS);
      select(b : 0 .. 3);
      log!release, a, b;
      a = 0; b = 0
    }
  :: atomic { log?push, a, b -> apply_push(a, b); a = 0; b = 0 }
  :: atomic { log?release, a, b -> apply_release(a, b); a = 0; b = 0 }
  :: atomic {  /* a session becomes idle, on the replica that leads or will */
      select(a : 1 .. SESSIONS);
      answers[a] = 0;
#ifdef NO_RULE_2_13
      last[a] = 0;
#endif
      a = 0
    }
  :: atomic {  /* an unused gate is dropped */
      select(a : 1 .. SESSIONS);
      if
      :: !(log??[push, eval(a), _]) -> drop_gate(a)
      :: else
      fi;
      a = 0
    }
  :: atomic {  /* a failover loses the records that were not committed */
      do
      :: log?_, _, _
      :: empty(log) -> break
      od;
      for (i : 1 .. SESSIONS) { drop_gate(i) }
      i = 0
    }
  od
}
