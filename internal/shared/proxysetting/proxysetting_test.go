package proxysetting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestParseGateways(t *testing.T) {
	const a, b = "cluster.local/ns/a/sa/gateway", "example.org/ns/b/*"
	for text, want := range map[string][]string{
		"":                              nil,
		" ,\n":                          nil,
		"none":                          {"none"},
		" None\n":                       {"none"},
		a + "," + b:                     {a, b},
		" spiffe://" + a + " ,, " + b:   {"spiffe://" + a, b},
		a + "\r\n" + b + "\r\n":         {a, b},
		a + " " + b + ",":               {a, b},
		"*,*/sa/gateway,prod/ns/a/sa/*": {"*", "*/sa/gateway", "prod/ns/a/sa/*"},
		"example.org/*,example.org/Web": {"example.org/*", "example.org/Web"},
	} {
		got, mistakes := ParseGateways(text)
		if !slices.Equal(got, want) || (got == nil) != (want == nil) || mistakes != nil {
			t.Errorf("ParseGateways(%q) = %q, %v, want %q and no mistakes", text, got, mistakes, want)
		}
	}
}

func TestParseGatewaysReportsMistakes(t *testing.T) {
	const valid = "cluster.local/ns/a/sa/gateway"
	for entry, want := range map[string]string{
		"nginx":                          "must be an identity",
		"ingress/nginx":                  "must be an identity",
		"ingress/*":                      "must be an identity",
		"ns/ingress/sa/nginx":            "must be an identity",
		"cluster.local/ns/ingress":       "must be an identity",
		"cluster.local/ns/a/sa/":         "must be an identity",
		"10.0.0.1":                       "must be an identity",
		"10.0.0.0/8":                     "must be an identity",
		valid + ";" + valid:              "must be an identity",
		`["` + valid + `"]`:              "must be an identity",
		"cluster.local/ns/*/sa/nginx":    `at most one "*"`,
		"*/ns/ingress/*":                 `at most one "*"`,
		"cluster.local/ns/Ingress/sa/gw": "lowercase",
		"none":                           "only entry",
	} {
		patterns, mistakes := ParseGateways(valid + "," + entry)
		got := fmt.Sprint(errors.Join(mistakes...))
		if len(mistakes) != 1 || !strings.Contains(got, want) || !strings.Contains(got, fmt.Sprintf("%q", entry)) {
			t.Errorf("the mistakes for %q are %q, want one with the entry and %q", entry, got, want)
		}
		if !slices.Contains(patterns, valid) {
			t.Errorf("the patterns beside %q are %q, want the valid entry", entry, patterns)
		}
	}
	if patterns, _ := ParseGateways("nginx"); patterns == nil {
		t.Error("a list with only a mistake is nil, which would restore the default")
	}
}

func TestParseServices(t *testing.T) {
	want := []Service{{"shop", "cart"}, {"egress", "gitlab.com"}}
	for _, text := range []string{
		"shop/cart,egress/gitlab.com",
		" shop/cart ,\n,egress/gitlab.com,\r\n",
		"Shop/Cart\tegress/GitLab.com shop/cart",
	} {
		if got, mistakes := ParseServices(text); !slices.Equal(got, want) || mistakes != nil {
			t.Errorf("ParseServices(%q) = %v, %v, want %v and no mistakes", text, got, mistakes, want)
		}
	}
	for _, entry := range []string{"true", "cart", "cart.shop", "*", "shop/*", "shop/", "/cart", "a/b/c", "shop/cart:80", "a/b;c/d"} {
		got, mistakes := ParseServices(entry + ",shop/cart")
		if !slices.Equal(got, want[:1]) || len(mistakes) != 1 || !strings.Contains(mistakes[0].Error(), entry) {
			t.Errorf("ParseServices() with %q = %v, %v, want only shop/cart, and one mistake", entry, got, mistakes)
		}
	}
}
