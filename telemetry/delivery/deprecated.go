package delivery

// Later is the former name of [RetryableError].
//
// Deprecated: Use [RetryableError].
type Later = RetryableError

// Losses is the former name of [LossLogger].
//
// Deprecated: Use [LossLogger].
type Losses = LossLogger
