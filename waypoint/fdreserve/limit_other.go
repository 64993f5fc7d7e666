//go:build !unix

package fdreserve

// limit is 0: no limit is known.
func limit() uint64 { return 0 }
