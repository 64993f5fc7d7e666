package istioname

import "testing"

func TestParseCluster(t *testing.T) {
	for name, want := range map[string]Cluster{
		"outbound|80||cart.shop":           {Direction: Outbound, Port: 80, Host: "cart.shop"},
		"outbound|80|http|cart.shop":       {Direction: Outbound, Port: 80, Subset: "http", Host: "cart.shop"},
		"inbound-vip|80|tcp|cart.shop":     {Direction: InboundVIP, Port: 80, Protocol: "tcp", Host: "cart.shop"},
		"inbound-vip|80|http/v2|cart.shop": {InboundVIP, 80, "http", "v2", "cart.shop"},
		"inbound|8080||":                   {Direction: Inbound, Port: 8080},
	} {
		got, ok := ParseCluster(name)
		if !ok || got != want {
			t.Errorf("ParseCluster(%q) = %#v, %t, want %#v, true", name, got, ok, want)
		}
		if got := want.String(); got != name {
			t.Errorf("String() = %q, want %q", got, name)
		}
		if got := ClusterHost(name); got != want.Host {
			t.Errorf("ClusterHost(%q) = %q, want %q", name, got, want.Host)
		}
	}
	for _, name := range []string{"", "encap", "a|80|b", "outbound|http||a", "outbound|65536||a", "a|1|b|c|d"} {
		if got, ok := ParseCluster(name); ok || got != (Cluster{}) {
			t.Errorf("ParseCluster(%q) = %#v, %t, want the zero Cluster and false", name, got, ok)
		}
	}
}

func TestParsePrincipal(t *testing.T) {
	web := Principal{"cluster.local", "shop", "web"}
	for _, tt := range []struct {
		s    string
		want Principal
		ok   bool
	}{
		{"cluster.local/ns/shop/sa/web", web, true},
		{"spiffe://cluster.local/ns/shop/sa/web", web, true},
		{"cluster.local/ns/sa/sa/ns", Principal{"cluster.local", "sa", "ns"}, true},
		{"cluster.local/ns/shop/pod/a/sa/web", web, false},
		{"cluster.local/ns/shop", Principal{"cluster.local", "shop", ""}, false},
		{"/ns/shop/sa/web", Principal{"", "shop", "web"}, false},
		{"shop/web", Principal{}, false},
	} {
		if got, ok := ParsePrincipal(tt.s); got != tt.want || ok != tt.ok {
			t.Errorf("ParsePrincipal(%q) = %#v, %t, want %#v, %t", tt.s, got, ok, tt.want, tt.ok)
		}
	}
	if got, want := web.URI(), "spiffe://cluster.local/ns/shop/sa/web"; got != want {
		t.Errorf("URI() = %q, want %q", got, want)
	}
}
