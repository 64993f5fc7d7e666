package exchange

// retryBufferLimit returns the size in bytes of the largest request body that
// is buffered so that it can be resent. With a retry policy, that is the
// request's buffer limit, as in Envoy. Without one, the limit is small, because
// the request is then resent only if a reused connection turns out to be
// closed.
func (b *requestBody) retryBufferLimit() int {
	if !b.hasRetryPolicy {
		return smallRequestBodyMaxBytes
	}
	return b.e.x.BodyLimit()
}

// tryGrowRetryBuffer grows the retry buffer to hold size bytes of the request
// body. It returns false if the shared memory budget does not allow that. Retry
// buffers leave half of the budget to filters, because a retry is optional,
// whereas a filter that gets no memory fails its request.
func (b *requestBody) tryGrowRetryBuffer(size int) bool {
	if size <= smallRequestBodyMaxBytes || size <= cap(b.buffered) && b.reservedBytes > 0 {
		return true
	}
	budget := b.e.env.MemoryBudget
	capacity := min(max(2*cap(b.buffered), size), b.retryBufferLimit())
	more := int64(capacity) - b.reservedBytes
	if more > 0 {
		if budget != nil && budget.HeldBytes()+more > budget.MaxReservableBytes()/2 || !budget.TryReserve(more) {
			return false
		}
		b.reservedBytes += more
	}
	b.buffered = append(make([]byte, 0, capacity), b.buffered...)
	return true
}

// discardBuffer drops the buffered part of the body, which rules out a retry.
func (b *requestBody) discardBuffer() {
	b.discarded, b.buffered = true, b.buffered[:0]
	if cap(b.buffered) > smallRequestBodyMaxBytes {
		b.buffered = nil
	}
	b.releaseReservedMemory(b.e.env.MemoryBudget)
}

// releaseRetryBuffer frees the copy of the request body that was kept for
// retries. It is called when the response starts, so that a long response does
// not keep the memory in use. It affects only bodies that were sent upstream by
// a background goroutine, not small bodies sent with the headers.
func (b *requestBody) releaseRetryBuffer() {
	switch {
	case b.isCopyingInBackground():
		b.responseStarted.Store(true)
	case b.reservedBytes > 0:
		b.fullyBuffered.Store(false)
		b.discardBuffer()
	}
}
