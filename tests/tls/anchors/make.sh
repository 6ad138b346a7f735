#!/usr/bin/env bash
# Regenerates the fixtures that test which trust store entries may act as a CA. Needs OpenSSL 3.0 and keytool.
# For each kind of entry, KIND.crt is the entry and by-KIND.pem is a key and a certificate for CN=admin and localhost that it signed.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
touch "$work/index"
cat >"$work/ca.cnf" <<END
[ca]
default_ca = it
[it]
database = $work/index
new_certs_dir = $work
rand_serial = yes
default_md = sha256
unique_subject = no
policy = any
[any]
commonName = optional
END
leaf='basicConstraints = CA:FALSE
subjectAltName = DNS:localhost, IP:127.0.0.1
extendedKeyUsage = serverAuth, clientAuth'

# NAME COMMON_NAME ISSUER [EXTENSIONS]: self-signed if ISSUER is NAME, X.509 version 1 without EXTENSIONS.
issue() {
    openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/$1.key"
    local options=(-cert "$work/$3.crt")
    [ "$1" != "$3" ] || options=(-selfsign)
    if [ $# -gt 3 ]; then
        printf '%s\n' "$4" >"$work/$1.ext"
        options+=(-extfile "$work/$1.ext")
    fi
    openssl req -new -key "$work/$1.key" -subj "/CN=$2" -out "$work/$1.csr"
    openssl ca -batch -notext -config "$work/ca.cnf" -keyfile "$work/$3.key" "${options[@]}" \
        -startdate 20260101000000Z -enddate 21200101000000Z -in "$work/$1.csr" -out "$work/$1.crt" 2>/dev/null
}

issue root root root 'basicConstraints = critical, CA:TRUE'
issue intermediate intermediate root $'basicConstraints = critical, CA:TRUE\nkeyUsage = keyCertSign'
issue v1-root v1-root v1-root
issue leaf leaf root "$leaf"
issue v1-leaf v1-leaf root
issue no-cert-sign no-cert-sign no-cert-sign $'basicConstraints = critical, CA:TRUE\nkeyUsage = digitalSignature'
# keytool writes version 3 without basic constraints.
keytool -genkeypair -keyalg EC -groupname secp256r1 -dname CN=keytool -startdate 2026/01/01 -validity 34000 \
    -keystore "$work/keytool.p12" -storepass changeit 2>/dev/null
openssl pkcs12 -in "$work/keytool.p12" -passin pass:changeit -nokeys | openssl x509 -out "$work/keytool.crt"
openssl pkcs12 -in "$work/keytool.p12" -passin pass:changeit -nocerts -noenc | openssl pkey -out "$work/keytool.key"

for kind in root intermediate v1-root leaf v1-leaf no-cert-sign keytool; do
    cp "$work/$kind.crt" .
    issue "by-$kind" admin "$kind" "$leaf"
    cat "$work/by-$kind.key" "$work/by-$kind.crt" >"by-$kind.pem"
done
for kind in leaf keytool; do
    cat "$work/$kind.key" "$work/$kind.crt" >"$kind.pem"
done
