#include "peercore/link/record.hpp"

#include <algorithm>
#include <array>
#include <cstring>
#include <utility>

#include "peercore/crypto/secret.hpp"

namespace peercore::link {
namespace {

// volatile reads each byte exactly once: a process that shares the memory may change it at any time.
std::size_t size_at(const volatile char* bytes) noexcept {
  return std::size_t{static_cast<std::uint8_t>(bytes[0])} * 256U + static_cast<std::uint8_t>(bytes[1]);
}

}  // namespace

void OutputBuffers::Free::operator()(char* buffer) const noexcept {
  crypto::wipe(buffer, kMaxRecord);
  delete[] buffer;
}

OutputBuffers::Buffer OutputBuffers::take() {
  if (free_.empty()) {
    ++buffers_;
    return Buffer(new char[kBytes]);
  }
  Buffer buffer = std::move(free_.back());
  free_.pop_back();
  return buffer;
}

void OutputBuffers::give(Buffer buffer) {
  if (free_.size() < kMaxKept) {
    free_.push_back(std::move(buffer));
  } else {
    --buffers_;
  }
}

RecordWriter::~RecordWriter() { release(); }

void RecordWriter::release() {
  if (buffer_) {
    buffers_->give(std::move(buffer_));
  }
  sent_ = end_ = 0;
}

void RecordWriter::write_unencrypted(std::string_view bytes) {
  if (char* const out = begin(); out != nullptr) {
    std::memcpy(out - kRecordSizeBytes, bytes.data(), bytes.size());
    end_ += bytes.size();
  }
}

char* RecordWriter::begin() {
  if (!buffer_) {
    buffer_ = buffers_->take();
  }
  const std::size_t left = room_.data() != nullptr ? room_.size() : OutputBuffers::kBytes - end_;
  return left < kMaxRecord ? nullptr : buffer_.get() + end_ + kRecordSizeBytes;
}

Result<void> RecordWriter::seal(std::size_t size, crypto::NoiseCipher& cipher) {
  const bool diverted = room_.data() != nullptr;
  char* const start = diverted ? room_.data() : buffer_.get() + end_;
  const char* const text = buffer_.get() + end_ + kRecordSizeBytes;
  const std::string_view borrowed = std::exchange(borrowed_, {});
  const char* const before = borrowed.empty() ? text : borrowed_at_;
  const char* const after = before + borrowed.size();
  const std::array<std::string_view, 3> pieces{std::string_view(text, before), borrowed,
                                               std::string_view(after, text + size)};
  PEERCORE_RETURN_IF_ERROR(cipher.seal(pieces, start + kRecordSizeBytes));
  const std::size_t record = size + crypto::NoiseCipher::kTagBytes;
  start[0] = static_cast<char>(record >> 8U);
  start[1] = static_cast<char>(record & 0xFFU);
  if (diverted) {
    room_ = room_.subspan(kRecordSizeBytes + record);
    diverted_ += kRecordSizeBytes + record;
  } else {
    end_ += kRecordSizeBytes + record;
  }
  return {};
}

std::size_t RecordWriter::end_diversion() {
  room_ = {};
  release();
  return std::exchange(diverted_, 0);
}

void RecordWriter::sent(std::size_t bytes) {
  sent_ += bytes;
  if (sent_ == end_) {
    release();
  }
}

Violation RecordReader::next(std::string_view& bytes, Sealed& sealed) {
  sealed.bytes = {};
  // Extends `partial_` to `size` bytes, if there are enough.
  const auto fill = [&](std::size_t size) {
    const std::size_t part = std::min(size - std::min(size, partial_.size()), bytes.size());
    partial_.append(bytes.substr(0, part));
    bytes.remove_prefix(part);
    return partial_.size() >= size;
  };
  const bool whole_size = partial_.empty() ? bytes.size() >= kRecordSizeBytes : fill(kRecordSizeBytes);
  if (!whole_size) {
    fill(kRecordSizeBytes);
    return Violation::none;
  }
  const std::size_t size = size_at(partial_.empty() ? bytes.data() : partial_.data());
  if (size < crypto::NoiseCipher::kTagBytes || size > kMaxRecord - kRecordSizeBytes) {
    return Violation::record_size;
  }
  if (partial_.empty() && bytes.size() >= kRecordSizeBytes + size) {
    sealed.bytes = bytes.substr(kRecordSizeBytes, size);
    bytes.remove_prefix(kRecordSizeBytes + size);
    return Violation::none;
  }
  partial_.reserve(kRecordSizeBytes + size);
  if (fill(kRecordSizeBytes + size)) {
    sealed.kept.clear();
    sealed.kept.swap(partial_);
    sealed.bytes = std::string_view(sealed.kept).substr(kRecordSizeBytes);
  }
  return Violation::none;
}

}  // namespace peercore::link
