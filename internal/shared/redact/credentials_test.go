package redact

import (
	"strings"
	"testing"
)

const jwt = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhIn0.c2ln-_"

func TestMaskCredentials(t *testing.T) {
	for target, want := range map[string]string{
		"/cart?page=2&country_code=de&author=ann":               "",
		"/list?cursor=eyJpZCI6MTIzNDU2Nzg5fQ":                   "",
		"/a?token=&k=1234&compass=n":                            "",
		"/a?page=2&access_token=x&b=1":                          "/a?page=2&access_token=*&b=1",
		"/a?API_KEY=x&code=y&X-Amz-Signature=z":                 "/a?API_KEY=*&code=*&X-Amz-Signature=*",
		"/a?password=a;b?c/d=e&f=g":                             "/a?password=*&f=g",
		"/a?%6Bey=x":                                            "/a?%6Bey=*",
		"/a;jsessionid=x/b;v=1?q=2":                             "/a;jsessionid=*/b;v=1?q=2",
		"/a%3Bjsessionid=x/b":                                   "/a%3Bjsessionid=*/b",
		"/a#access_token=x":                                     "/a#access_token=*",
		"/a?next=/b?sig=x&c=1":                                  "/a?next=/b?sig=*&c=1",
		"/a?next=%2Fb%3Fsig%3Dx&c=1":                            "/a?next=*&c=1",
		"/a?next=%2Fb%3Fsig%3Dx%&c=1":                           "/a?next=*&c=1",
		"/a?next=%2F5%%3Fsig%3Dx&c=1":                           "/a?next=*&c=1",
		"/a?next=%zz%3Fsig%3dx%4&c=1":                           "/a?next=*&c=1",
		"/a?u=s%3A%2F%2Fann%3Ax%%40h":                           "/a?u=*",
		"/a?f=%7B%22pwd%22%3A%22%%22%7D":                        "/a?f=*",
		"/a?5%%5Bpwd%5D=x":                                      "/a?5%%5Bpwd%5D=*",
		"/a?off=5%&next=%2Fb%3Fq%3D5%&c=%2":                     "",
		"/a?next=%2Fb%3Fcode=x&c=1":                             "/a?next=%2Fb%3Fcode=*&c=1",
		"/a?u=https://ann:x@h/&to=ann@h":                        "/a?u=*&to=ann@h",
		"/a?u=https%3A%2F%2Fann%3Ax%40h&c=1":                    "/a?u=*&c=1",
		"/a?u[api_key]=x&u%5Bpwd%5D=y&key[]=z":                  "/a?u[api_key]=*&u%5Bpwd%5D=*&key[]=*",
		"/a?userPwd=x&idJWT=y&auth_code=z":                      "/a?userPwd=*&idJWT=*&auth_code=*",
		"/a?api_key2=x&sig_1=y&key[0]=z&p2=1":                   "/a?api_key2=*&sig_1=*&key[0]=*&p2=1",
		`/a?f={"password":"x"}&c=1`:                             "/a?f=*&c=1",
		"/a?f=%7B%22api_key%22%3A1%7D&c=1":                      "/a?f=*&c=1",
		`/a?f={"color":"red"}&c=1`:                              "",
		"/a?deviceCode=x&PHPSESSID=y":                           "/a?deviceCode=*&PHPSESSID=*",
		"/a?zipCode=1&item[code]=2&page[size]=3":                "",
		"/lake/region_key=eu/code=de/key=a":                     "",
		"/odata/Orders(OrderKey=7,LineKey=2)/Sessions(Id=1)":    "",
		"/a/key=Zq8r2LmX0c7Vt4Nw1Hs/b":                          "/a/key=*/b",
		"/a/pay_key=live_4eC39HqLyjWDarjtT1/b":                  "/a/pay_key=*/b",
		"/a/key=3f2b8c1e-7d4a-4b69-9e05-1c6a2d8f7b30/b":         "/a/key=*/b",
		"/a/pay_key=pk_3F2B8C1E-7D4A-4B69-9E05-106028975130":    "/a/pay_key=*",
		"/a/pay_key=Zq8r2LmX0c7V-t4Nw":                          "/a/pay_key=*",
		"/a/key=hunter2/KEY=a3f9c2e1/key=my-secret":             "/a/key=*/KEY=*/key=*",
		"/a/key=100500/key=2024-01-05/key=config.json":          "",
		"/odata/Items(Key='north')/Lines(Key=7)":                "",
		"/a/key=ann,Zx81kQp0Lm3nB7vC/key=1234-5678-9012-3456":   "/a/key=*/key=*",
		"/odata/Items(Key=%27north%27,Line=1)":                  "",
		"/a/key=ann,hunter2/key==Zx81kQp0":                      "/a/key=*/key=*",
		"/a/city_key=San%20Bernardino/tag_key=env%3Aproduction": "",
		"/odata/Cities(CityKey=%27Sacramento%27)":               "",
		"/a/zone_key=Europe2024":                                "",
		"/a/run_key=20240105T120000Z":                           "",
		"/a/tenant_key=acme-production-eu-west-1":               "",
		"/wiki/What%3F/edit":                                    "",
		"/a?next=%2Flake%2Fregion_key%3Deu":                     "",
		"/reset/token=x/now":                                    "/reset/token=*/now",
		"/a/api_key=x%2F..%2fy/b":                               "/a/api_key=*%2F..%2f*/b",
		"/a?rd=%2Fb%3Fnext%3D%252Ff%253Ftoken%253Dx&c=1":        "/a?rd=*&c=1",
		"/a?rd=%25252Ff%25253Ftoken%25253Dx":                    "/a?rd=*",
		"/a?rd=%2525252525252525252F":                           "/a?rd=*",
		"/f%3Faccess_token=x":                                   "/f%3Faccess_token=*",
		"/f%3Faccess_token%3Dx/y?c=1":                           "/f%3F*/*?c=1",
		"/f%253Fa%253D1%2526sig%253Dx":                          "/f%253F*",
		"/f%3Fpage%3D2":                                         "",
		"/a?t=" + jwt + "&c=1":                                  "/a?t=*&c=1",
		"/a?t=Bearer%20" + jwt:                                  "/a?t=Bearer%20*",
		"/verify/" + jwt + "/now?" + jwt:                        "/verify/*/now?*",
		"/a?who=opaque&%77ho=again&whom=1":                      "/a?who=*&%77ho=*&whom=1",
	} {
		if want = strings.ReplaceAll(want, "*", Placeholder); want == "" {
			want = target
		}
		if got := MaskCredentials(target, "who"); got != want {
			t.Errorf("MaskCredentials(%q) = %q, want %q", target, got, want)
		}
	}
}

func TestMaskCredentialsDoesNotAllocate(t *testing.T) {
	if n := testing.AllocsPerRun(10, func() { MaskCredentials("/cart?page=2&sort=price") }); n != 0 {
		t.Errorf("got %v allocations, want 0", n)
	}
}

func BenchmarkMaskCredentials(b *testing.B) {
	for _, c := range []struct{ name, target string }{
		{"path", "/cart/items/7"},
		{"query", "/cart?page=2&sort=price"},
		{"encoded", "/login?q=red%20shoes&next=https%3A%2F%2Fshop.example%2Fcart%3Fpage%3D2"},
	} {
		b.Run(c.name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				MaskCredentials(c.target)
			}
		})
	}
}

func TestHoldsCredential(t *testing.T) {
	for _, c := range []struct {
		name, value string
		want        bool
	}{
		{"authorization", "anything", true},
		{"authorization", "100%25 secret", true},
		{"authorization", "Bearer %REQ(x-token)%", false},
		{"x-upstream", "Basic YTpi", true},
		{"x-upstream", jwt, true},
		{"x-version", "v2", false},
		{"HTTPS_PROXY", "http://ann:pw@proxy:3128", true},
		{"HTTPS_PROXY", "ann:pw@proxy:3128", true},
		{"HTTPS_PROXY", "http://proxy:3128", false},
		{"DSN", "https://abc@sentry.example/1", true},
		{"DATABASE", "Server=db;Password=x", true},
		{"XDS_HEADER_tenant", "x", true},
		{"proxy.istio.io/config", "proxyMetadata:\n  DD_API_KEY: x", true},
		{"proxy.istio.io/config", `{"proxyMetadata":{"DD_API_KEY":"x"}}`, true},
		{"proxy.istio.io/config", "concurrency: 2", false},
		{"image", "registry.example/a:1@sha256:00", false},
		{"address", "auth:8080", false},
		{"SEND_TOKEN", "true", false},
		{"authorization", "Bearer abc%REQ(x-token)%", true},
		{"authorization", "Bearer ", false},
		{"x-api-key", "letmein", true},
		{"key", "letmein", true},
		{"tenant_key", "acme", false},
		{"tenant_key", "8f3a9c0e71d2", true},
		{"cookie", "canary=true; user=jason", false},
		{"cookie", "canary=true; session=abc", true},
		{"cookie", "id=8f3a9c0e71d2", true},
		{"cookie", "OGYzYTljMGU=", true},
		{"set-cookie", "version=v2; Path=/; Max-Age=86400; SameSite=Lax", false},
		{"set-cookie", "session=%REQ(x-request-id)%; HttpOnly", false},
		{"set-cookie", "id=hunter2", true},
		{"message", "code=%RESPONSE_CODE% (took %DURATION%ms) token=%REQ(x-token)% sortKey=name", false},
		{"message", "code=%RESPONSE_CODE% token=abc", true},
		{"", `/data/region_key=eu?token=\1`, false},
		{"message", `{"credentials": {"ann": "abc"}}`, true},
	} {
		if got := HoldsCredential(c.name, c.value); got != c.want {
			t.Errorf("HoldsCredential(%q, %q) = %t, want %t", c.name, c.value, got, c.want)
		}
	}
}

func TestRegexHoldsCredential(t *testing.T) {
	for _, c := range []struct {
		name, expr string
		want       bool
	}{
		{"cookie", `^(.*?;)?(user=jason)(;.*)?$`, false},
		{"cookie", `(^|;\s*)canary=(always|true)`, false},
		{"cookie", `.*session=[^;]+.*`, false},
		{"cookie", `.*session=(abc|def).*`, true},
		{"cookie", `^(.*?;)?(beta=8f3a9c0e71d2)(;.*)?$`, true},
		{"authorization", `^Bearer .+`, false},
		{"x-api-key", `^[a-f0-9]{32}$`, false},
		{"x-api-key", `^(abc|def)$`, true},
	} {
		if got := RegexHoldsCredential(c.name, c.expr); got != c.want {
			t.Errorf("RegexHoldsCredential(%q, %q) = %t, want %t", c.name, c.expr, got, c.want)
		}
	}
}

func TestMayHoldCredential(t *testing.T) {
	for _, c := range []struct {
		name, value string
		want        bool
	}{
		{"X-Auth-Request-Redirect", "https://%REQ(:authority)%%REQ(:path)%", false},
		{"X-Auth-Request-Redirect", "https://app.example.com/oauth2/start?rd=%REQ(:path)%", false},
		{"x-forwarded-host", "shop.internal.example.com", false},
		{"x-environment", "prod-eu-west-1", false},
		{"X-Scope-OrgID", "5c1f0e9a-77d2-4b1e-9c55-0a1b2c3d4e5f", false},
		{"x-tenant", "my-secret", true},
		{"x-honeycomb-team", "hcaik_01hq3k9v8w7x6y5z", true},
		{"x-caller", "hunter2", true},
		{"x-caller", "correct-horse-battery-staple", true},
		{"x-hook", "https://hooks.example.com/T0A1B2/XyZ9qR7sTuV", true},
		{"api-key", "abc", true},
	} {
		if got := MayHoldCredential(c.name, c.value); got != c.want {
			t.Errorf("MayHoldCredential(%q, %q) = %t, want %t", c.name, c.value, got, c.want)
		}
	}
}

func TestPathOmitsEncodedQuery(t *testing.T) {
	for path, want := range map[string]string{
		"/api/f%3Faccess_token=x":      "/api/f",
		"/api/f%3fa%3D/b/c%26k%3Dx?q":  "/api/f",
		"/api/f%253Fk%253Dx":           "/api/f",
		"/api/f%23k=x":                 "/api/f",
		"/wiki/What%3F/edit?section=1": "/wiki/What%3F/edit",
		"/reset/token=x":               "/reset/token=" + Placeholder,
	} {
		if got := Path(path); got != want {
			t.Errorf("Path(%q) = %q, want %q", path, got, want)
		}
	}
}
