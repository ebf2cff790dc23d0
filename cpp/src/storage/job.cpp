#include "peercore/storage/job.hpp"

#include <algorithm>

namespace peercore::storage {

bool Job::withdraw() noexcept {
  State state = State::waiting;
  // The thread that runs the work may put it back meanwhile.
  while (state != State::withdrawn &&
         !state_.compare_exchange_weak(state, state == State::waiting ? State::withdrawn : State::unwanted)) {
  }
  return state == State::waiting;
}

bool Job::put_back() noexcept {
  State expected = State::started;
  return state_.compare_exchange_strong(expected, State::waiting);
}

bool Job::try_start() noexcept {
  State expected = State::waiting;
  return state_.compare_exchange_strong(expected, State::started);
}

void deliver_responses(std::vector<Completion> completions) {
  std::vector<CompletionSink*> sinks;
  for (Completion& each : completions) {
    each.job->respond(std::move(each.response));
    CompletionSink* sink = &each.job->sink();
    if (std::find(sinks.begin(), sinks.end(), sink) == sinks.end()) {
      sinks.push_back(sink);
    }
  }
  for (CompletionSink* sink : sinks) {
    sink->flush();
  }
}

}  // namespace peercore::storage
