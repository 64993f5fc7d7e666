package filter

import (
	"fmt"

	"google.golang.org/protobuf/proto"
)

// As returns a filter's configuration as the message that the filter takes, if it keeps to that message's rules.
func ConfigAs[M proto.Message](config proto.Message) (M, error) {
	c, ok := config.(M)
	if !ok {
		return c, fmt.Errorf("the filter configuration has type %T instead of %s", config,
			c.ProtoReflect().Descriptor().FullName())
	}
	if v, ok := config.(interface{ Validate() error }); ok {
		return c, v.Validate()
	}
	return c, nil
}

// Of makes a filter's compiler from a function that takes the filter's own message.
func NewCompiler[M proto.Message, F any](compile func(name Named, c M) (F, error)) Compiler[F] {
	return Compiler[F]{New: func(name string, config proto.Message) (f F, _ error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return f, err
		}
		return compile(Named(name), c)
	}}
}

// Counting makes the compiler of a filter that has counters for each connection manager: stats is what their names begin with, such as "http.inbound.".
func NewStatsCompiler[M proto.Message](compile func(stats string, name Named, c M) (HTTP, error)) Compiler[HTTP] {
	in := func(prefix, name string, config proto.Message) (HTTP, error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return nil, err
		}
		if prefix != "" {
			prefix += "."
		}
		return compile("http."+prefix, Named(name), c)
	}
	return Compiler[HTTP]{
		New: func(name string, config proto.Message) (HTTP, error) { return in("", name, config) }, NewWithStats: in,
	}
}

// WithRoutes returns k for a filter that routes configure, too. What compile makes of their message is what [Life.PerRoute] returns.
func WithPerRoute[M proto.Message, R any](k Compiler[HTTP], compile func(c M) (R, error)) Compiler[HTTP] {
	k.NewRoute = func(config proto.Message) (any, error) {
		c, err := ConfigAs[M](config)
		if err != nil {
			return nil, err
		}
		return compile(c)
	}
	return k
}

// At returns what holds for a request: the configuration of its route for the filter of that name, if that is a T, or else the filter's own.
func PerRouteOr[T any](x *Exchange, name string, fallback T) T {
	if perRoute, ok := x.PerRoute(name).(T); ok {
		return perRoute
	}
	return fallback
}
