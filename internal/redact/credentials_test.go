package redact

import (
	"strings"
	"testing"
)

const jwt = "eyJhbGciOiJIUzI1NiJ9.eyJpc3MiOiJhIn0.c2ln-_"

func TestMaskCredentials(t *testing.T) {
	for target, want := range map[string]string{
		"/cart?page=2&country_code=de&author=ann": "",
		"/list?cursor=eyJpZCI6MTIzNDU2Nzg5fQ":     "",
		"/a?token=&k=1234&compass=n":              "",
		"/a?page=2&access_token=x&b=1":            "/a?page=2&access_token=*&b=1",
		"/a?API_KEY=x&code=y&X-Amz-Signature=z":   "/a?API_KEY=*&code=*&X-Amz-Signature=*",
		"/a?password=a;b?c/d=e&f=g":               "/a?password=*&f=g",
		"/a?%6Bey=x":                              "/a?%6Bey=*",
		"/a;jsessionid=x/b;v=1?q=2":               "/a;jsessionid=*/b;v=1?q=2",
		"/a%3Bjsessionid=x/b":                     "/a%3Bjsessionid=*/b",
		"/a#access_token=x":                       "/a#access_token=*",
		"/a?next=/b?sig=x&c=1":                    "/a?next=/b?sig=*&c=1",
		"/a?next=%2Fb%3Fsig%3Dx&c=1":              "/a?next=*&c=1",
		"/a?next=%2Fb%3Fsig%3Dx%&c=1":             "/a?next=*&c=1",
		"/a?next=%2F5%%3Fsig%3Dx&c=1":             "/a?next=*&c=1",
		"/a?next=%zz%3Fsig%3dx%4&c=1":             "/a?next=*&c=1",
		"/a?u=s%3A%2F%2Fann%3Ax%%40h":             "/a?u=*",
		"/a?f=%7B%22pwd%22%3A%22%%22%7D":          "/a?f=*",
		"/a?5%%5Bpwd%5D=x":                        "/a?5%%5Bpwd%5D=*",
		"/a?off=5%&next=%2Fb%3Fq%3D5%&c=%2":       "",
		"/a?next=%2Fb%3Fcode=x&c=1":               "/a?next=%2Fb%3Fcode=*&c=1",
		"/a?u=https://ann:x@h/&to=ann@h":          "/a?u=*&to=ann@h",
		"/a?u=https%3A%2F%2Fann%3Ax%40h&c=1":      "/a?u=*&c=1",
		"/a?u[api_key]=x&u%5Bpwd%5D=y&key[]=z":    "/a?u[api_key]=*&u%5Bpwd%5D=*&key[]=*",
		"/a?userPwd=x&idJWT=y&auth_code=z":        "/a?userPwd=*&idJWT=*&auth_code=*",
		"/a?api_key2=x&sig_1=y&key[0]=z&p2=1":     "/a?api_key2=*&sig_1=*&key[0]=*&p2=1",
		`/a?f={"password":"x"}&c=1`:               "/a?f=*&c=1",
		"/a?f=%7B%22api_key%22%3A1%7D&c=1":        "/a?f=*&c=1",
		`/a?f={"color":"red"}&c=1`:                "",
		"/a?deviceCode=x&PHPSESSID=y":             "/a?deviceCode=*&PHPSESSID=*",
		"/a?zipCode=1&item[code]=2&page[size]=3":  "",
		"/a?t=" + jwt + "&c=1":                    "/a?t=*&c=1",
		"/a?t=Bearer%20" + jwt:                    "/a?t=Bearer%20*",
		"/verify/" + jwt + "/now?" + jwt:          "/verify/*/now?*",
		"/a?who=opaque&%77ho=again&whom=1":        "/a?who=*&%77ho=*&whom=1",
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
	} {
		if got := HoldsCredential(c.name, c.value); got != c.want {
			t.Errorf("HoldsCredential(%q, %q) = %t, want %t", c.name, c.value, got, c.want)
		}
	}
}
