package lua

import (
	"cmp"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/gowaypoint/gowaypoint/waypoint/filter"

	lua "github.com/yuin/gopher-lua"
)

// tableMethods are those of values that scripts only read.
func tableMethods() map[string]lua.LGFunction {
	of := valueOf[*structpb.Struct]
	return map[string]lua.LGFunction{
		"get":     func(l *lua.LState) int { l.Push(toLua(l, of(l).GetFields()[l.CheckString(2)])); return 1 },
		"__pairs": func(l *lua.LState) int { return pairsOf(l, of(l)) },
	}
}

func (m *machine) ruleMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{"metadata": func(l *lua.LState) int { return m.give(l, tableClass, valueOf[*structpb.Struct](l)) }}
}

// pairsOf goes through a table of the same values.
func pairsOf(l *lua.LState, s *structpb.Struct) int {
	l.Push(l.GetGlobal("next"))
	l.Push(structToLua(l, cmp.Or(s, &structpb.Struct{})))
	l.Push(lua.LNil)
	return 3
}

func (m *machine) dynamicMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{
		"get": func(l *lua.LState) int {
			l.Push(structToLua(l, m.call.exchange(l).Metadata.Struct(l.CheckString(2))))
			return 1
		},
		"set": func(l *lua.LState) int {
			v, err := fromLua(l.Get(4), 0)
			if err != nil {
				l.RaiseError("%s", err.Error())
			}
			namespace, key := l.CheckString(2), l.CheckString(3)
			m.spend(len(namespace) + len(key) + 256)
			m.call.change(l, func(x *filter.Exchange) { x.Metadata.Set(namespace, key, v) })
			return 0
		},
		"__pairs": func(l *lua.LState) int { return pairsOf(l, namespaces(&m.call.exchange(l).Metadata)) },
	}
}

// namespaces are all of some metadata.
func namespaces(m *filter.Metadata) *structpb.Struct {
	all := &structpb.Struct{Fields: map[string]*structpb.Value{}}
	m.Namespaces(func(name string, s *structpb.Struct) bool {
		all.Fields[name] = structpb.NewStructValue(s)
		return true
	})
	return all
}

func (m *machine) infoMethods() map[string]lua.LGFunction {
	text := func(of func(x *filter.Exchange) string) lua.LGFunction {
		return func(l *lua.LState) int { l.Push(lua.LString(of(m.call.exchange(l)))); return 1 }
	}
	return map[string]lua.LGFunction{
		"protocol":               text(func(x *filter.Exchange) string { return string(x.Record.Protocol) }),
		"routeName":              text(func(x *filter.Exchange) string { x.Route(); return x.Record.RouteName }),
		"virtualClusterName":     text(func(*filter.Exchange) string { return "" }),
		"downstreamLocalAddress": text(func(x *filter.Exchange) string { return x.Record.DownstreamLocal.String() }),
		"downstreamDirectRemoteAddress": text(func(x *filter.Exchange) string {
			if x.Record.DownstreamDirectRemote.IsValid() {
				return x.Record.DownstreamDirectRemote.String()
			}
			return x.Conn.Remote.String()
		}),
		"downstreamRemoteAddress":      text(func(x *filter.Exchange) string { return x.Record.DownstreamRemote.String() }),
		"requestedServerName":          text(func(x *filter.Exchange) string { return x.Record.RequestedServerName }),
		"downstreamDirectLocalAddress": text(func(x *filter.Exchange) string { return x.Conn.Local.String() }),
		"dynamicMetadata":              func(l *lua.LState) int { return m.give(l, dynamicClass, m) },
		"downstreamSslConnection":      func(l *lua.LState) int { return m.give(l, sslClass, m) },
		"filterState":                  func(l *lua.LState) int { return m.give(l, stateClass, m) },
		"dynamicTypedMetadata":         nothing, "drainConnectionUponCompletion": nothing,
	}
}

func (m *machine) stateMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{
		"get": func(l *lua.LState) int {
			v, ok := m.call.exchange(l).FilterState(l.CheckString(2))
			return found(l, v, ok)
		},
		"set": func(l *lua.LState) int {
			key, factory, value := l.CheckString(2), l.CheckString(3), textAt(l, 4)
			if factory != "envoy.string" && factory != "istio.hashable_string" {
				l.RaiseError("'%s' does not have an object factory", factory)
			}
			m.spend(len(key) + 256)
			m.call.change(l, func(x *filter.Exchange) { x.State.Set(key, value, filter.NotShared) })
			return 0
		},
	}
}

func (m *machine) connectionMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{
		"ssl":        func(l *lua.LState) int { return m.give(l, sslClass, m) },
		"streamInfo": func(l *lua.LState) int { return m.give(l, infoClass, m) },
	}
}

func (m *machine) connectionInfoMethods() map[string]lua.LGFunction {
	return map[string]lua.LGFunction{
		"dynamicMetadata":      func(l *lua.LState) int { return m.give(l, tableClass, namespaces(&m.call.exchange(l).Conn.Metadata)) },
		"dynamicTypedMetadata": nothing,
	}
}

// sslMethods tell of the tunnel's TLS: who the client is, and who we are. Certificates of a mesh have no subject and no names of hosts.
func (m *machine) sslMethods() map[string]lua.LGFunction {
	names := func(of func(x *filter.Exchange) string) lua.LGFunction {
		return func(l *lua.LState) int {
			t := l.NewTable()
			if name := of(m.call.exchange(l)); name != "" {
				t.Append(lua.LString(name))
			}
			l.Push(t)
			return 1
		}
	}
	none := func(*filter.Exchange) string { return "" }
	give := func(v lua.LValue) lua.LGFunction { return func(l *lua.LState) int { l.Push(v); return 1 } }
	known := func(l *lua.LState) int { l.Push(lua.LBool(m.call.exchange(l).Record.PeerPrincipal != "")); return 1 }
	return map[string]lua.LGFunction{
		"peerCertificatePresented": known, "peerCertificateValidated": known,
		"uriSanPeerCertificate":  names(func(x *filter.Exchange) string { return x.Record.PeerPrincipal }),
		"uriSanLocalCertificate": names(func(x *filter.Exchange) string { return x.Record.LocalPrincipal }),
		"dnsSansPeerCertificate": names(none), "dnsSansLocalCertificate": names(none),
		"tlsVersion":                  give(lua.LString("TLSv1.3")),
		"validFromPeerCertificate":    give(lua.LNumber(0)),
		"expirationPeerCertificate":   give(lua.LNumber(0)),
		"ciphersuiteId":               give(lua.LString("0xffff")),
		"ciphersuiteString":           give(lua.LString("")),
		"sessionId":                   give(lua.LString("")),
		"subjectPeerCertificate":      give(lua.LString("")),
		"subjectLocalCertificate":     give(lua.LString("")),
		"issuerPeerCertificate":       give(lua.LString("")),
		"serialNumberPeerCertificate": give(lua.LString("")), "sha256PeerCertificateDigest": give(lua.LString("")),
		"urlEncodedPemEncodedPeerCertificate": give(lua.LString("")), "urlEncodedPemEncodedPeerCertificateChain": give(lua.LString("")),
		"serialNumberPeerCertificateIssuer": give(lua.LString("")), "sha256PeerCertificateIssuerDigest": give(lua.LString("")),
		"oidsPeerCertificate": names(none), "oidsLocalCertificate": names(none), "parsedSubjectPeerCertificate": give(lua.LNil),
	}
}
