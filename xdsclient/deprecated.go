package xdsclient

// Partial is the former name of [PartialHandler].
//
// Deprecated: Use [PartialHandler].
type Partial = PartialHandler
