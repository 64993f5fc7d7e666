package filter

// OnceOnly is an HTTP filter that counts requests, bounds their number or delays them, and decides nothing by what a request is. It is left out when a
// request that is under way is put to its chain again, because the configuration has changed. All others see the request's head once more, as it
// came, in an [Exchange] of its own without a body.
type OnceOnly interface {
	HTTP
	OnceOnly()
}

// JustOnce makes the filter that embeds it [OnceOnly].
type JustOnce struct{}

// OnceOnly implements [OnceOnly].
func (JustOnce) OnceOnly() {}
