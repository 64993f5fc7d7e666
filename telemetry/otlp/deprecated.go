package otlp

// Way is the former name of [Transport].
//
// Deprecated: Use [Transport].
type Way = Transport
