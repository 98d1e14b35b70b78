package controlplane

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"net"
	"os"
	"path/filepath"
	"time"

	"k8s.io/client-go/tools/clientcmd"
	"k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/client-go/util/cert"
	"k8s.io/client-go/util/keyutil"
)

// writeCredentials creates the control plane's keys and certificates and an administrator's kubeconfig, as files in
// p.dir. The parameter server is the API server's URL, for the kubeconfig. It sets p.Kubeconfig to that file's path.
func (p *Plane) writeCredentials(server string) error {
	files := map[string][]byte{}
	var errs [3]error
	files["ca.crt"], files["admin.crt"], files["admin.key"], errs[0] = issueCertificate()
	files["etcd-ca.crt"], files["etcd.crt"], files["etcd.key"], errs[1] = issueCertificate()
	files["accounts.key"], errs[2] = keyutil.MakeEllipticPrivateKeyPEM()
	err := errors.Join(errs[:]...)
	if err != nil {
		return err
	}
	const name = "towtank"
	files["kubeconfig"], err = clientcmd.Write(api.Config{
		Clusters: map[string]*api.Cluster{name: {Server: server, CertificateAuthorityData: files["ca.crt"]}},
		AuthInfos: map[string]*api.AuthInfo{
			name: {ClientCertificateData: files["admin.crt"], ClientKeyData: files["admin.key"]}},
		Contexts: map[string]*api.Context{name: {Cluster: name, AuthInfo: name}}, CurrentContext: name,
	})
	for file, data := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(p.dir, file), data, 0o600))
	}
	p.Kubeconfig = filepath.Join(p.dir, "kubeconfig")
	return err
}

// issueCertificate creates a new CA, and the only certificate that this CA ever signs. The certificate is valid both
// for a cluster administrator and for a server on 127.0.0.1. All results are PEM-encoded.
func issueCertificate() (authority, certificate, key []byte, err error) {
	signer, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, nil, err
	}
	leafKey, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, nil, err
	}
	ca, err := cert.NewSelfSignedCACert(cert.Config{CommonName: "towtank"}, signer)
	if err != nil {
		return nil, nil, nil, err
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject:   pkix.Name{CommonName: "admin", Organization: []string{"system:masters"}},
		NotBefore: time.Now().Add(-time.Hour), NotAfter: ca.NotAfter, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth},
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)},
	}, ca, leafKey.Public(), signer)
	if err != nil {
		return nil, nil, nil, err
	}
	var errs [3]error
	authority, errs[0] = cert.EncodeCertificates(ca)
	certificate, errs[1] = cert.EncodeCertificates(&x509.Certificate{Raw: der})
	key, errs[2] = keyutil.MarshalPrivateKeyToPEM(leafKey)
	return authority, certificate, key, errors.Join(errs[:]...)
}
