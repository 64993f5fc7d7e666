package admin

import (
	"crypto/x509"
	"net/http"
	"time"

	adminv3 "github.com/envoyproxy/go-control-plane/envoy/admin/v3"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// serveCerts serves /certs as an envoy.admin.v3.Certificates message with one
// entry per secret. Envoy has one entry per TLS context, with the chain and
// roots together, but in gowaypoint several contexts share a secret.
func (s *Server) serveCerts(w http.ResponseWriter, _ *http.Request) {
	out := &adminv3.Certificates{}
	for _, sec := range s.dataSources.CertificateStore().Secrets() {
		if len(sec.Chain)+len(sec.TrustedRoots) == 0 {
			continue
		}
		out.Certificates = append(out.Certificates, &adminv3.Certificate{
			CaCert:    certificateDetails(sec.Name, sec.TrustedRoots),
			CertChain: certificateDetails(sec.Name, sec.Chain),
		})
	}
	writeProtoJSON(w, out)
}

func certificateDetails(name string, certs []*x509.Certificate) []*adminv3.CertificateDetails {
	var out []*adminv3.CertificateDetails
	for _, c := range certs {
		d := &adminv3.CertificateDetails{
			// Envoy reports the file path or "<inline>" here. The secret's name
			// is more useful.
			Path:           name,
			SerialNumber:   c.SerialNumber.Text(16),
			ValidFrom:      timestamppb.New(c.NotBefore),
			ExpirationTime: timestamppb.New(c.NotAfter),
		}
		if left := time.Until(c.NotAfter); left > 0 {
			d.DaysUntilExpiration = uint64(left / (24 * time.Hour))
		}
		for _, u := range c.URIs {
			d.SubjectAltNames = append(d.SubjectAltNames,
				&adminv3.SubjectAlternateName{Name: &adminv3.SubjectAlternateName_Uri{Uri: u.String()}})
		}
		for _, n := range c.DNSNames {
			d.SubjectAltNames = append(d.SubjectAltNames,
				&adminv3.SubjectAlternateName{Name: &adminv3.SubjectAlternateName_Dns{Dns: n}})
		}
		for _, ip := range c.IPAddresses {
			d.SubjectAltNames = append(d.SubjectAltNames,
				&adminv3.SubjectAlternateName{Name: &adminv3.SubjectAlternateName_IpAddress{IpAddress: ip.String()}})
		}
		out = append(out, d)
	}
	return out
}
