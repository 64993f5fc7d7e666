package failures

// LookAt is the former name of [Failure.Hint].
//
// Deprecated: Use [Failure.Hint].
func (f *Failure) LookAt() string { return f.Hint() }
