#!/usr/bin/env bash
# Makes the certificates and key stores of the tests anew, with OpenSSL 3 and Java's keytool, as operators do. They are valid
# until 2120; every password is `changeit`. The authority's own key is thrown away.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export password=changeit
year=$((365 * 94))

key() { openssl genpkey -quiet -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$work/$1.key"; }

self_signed() { # NAME SUBJECT [OPTION...]
    key "$1"
    openssl req -x509 -new -utf8 -key "$work/$1.key" -subj "$2" -days "$year" -out "$work/$1.crt" "${@:3}"
}

# RFC 5280 requires a CA to state its key usage, and Python refuses one that does not.
authority() { self_signed "$1" "$2" -addext keyUsage=critical,keyCertSign,cRLSign; }

# NAME AUTHORITY SUBJECT EXTENSIONS [FIRST LAST]: NAME.pem with key and certificate.
signed() {
    key "$1"
    openssl req -new -utf8 -key "$work/$1.key" -subj "$3" -out "$work/$1.csr"
    printf '%s\n' "$4" >"$work/$1.ext"
    touch "$work/index"
    [ -e "$work/number" ] || echo 01 >"$work/number"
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
default_crl_days = $year
crlnumber = $work/number
crl_extensions = list
[list]
authorityKeyIdentifier = keyid:always
[any]
countryName = optional
stateOrProvinceName = optional
organizationName = optional
organizationalUnitName = optional
commonName = optional
END
    openssl ca -batch -notext -preserveDN -utf8 -config "$work/ca.cnf" -cert "$work/$2.crt" -keyfile "$work/$2.key" \
        -startdate "${5:-20260101000000Z}" -enddate "${6:-21200101000000Z}" -extfile "$work/$1.ext" -in "$work/$1.csr" -out "$work/$1.crt" 2>/dev/null
    cat "$work/$1.key" "$work/$1.crt" >"$1.pem"
}

authority ca '/O=Falconer/CN=Test authority'
authority other '/O=Somebody/CN=Other authority'
cp "$work/ca.crt" ca.pem
both='extendedKeyUsage = serverAuth, clientAuth'
signed server ca '/O=Falconer/CN=server' "subjectAltName = DNS:localhost, IP:127.0.0.1, IP:::1
$both"
signed alice ca '/C=DE/ST=Some, State/O=Falconer/OU=Ops/CN=alice' "$both"
signed renewed ca '/O=Falconer/CN=renewed' "subjectAltName = DNS:localhost, IP:127.0.0.1
$both"
signed revoked ca '/O=Falconer/CN=revoked' "$both"
signed expired ca '/O=Falconer/CN=expired' "$both" 20200101000000Z 20210101000000Z
signed foreign other '/O=Falconer/CN=alice' "$both"
openssl ca -config "$work/ca.cnf" -cert "$work/ca.crt" -keyfile "$work/ca.key" -revoke "$work/revoked.crt" 2>/dev/null
openssl ca -config "$work/ca.cnf" -cert "$work/ca.crt" -keyfile "$work/ca.key" -gencrl -out revocations.pem 2>/dev/null
self_signed self '/O=Falconer/CN=by hand'
cat "$work/self.key" "$work/self.crt" >self.pem

# The server's key in every kind of store. The first PEM has its certificates in another order than usual.
openssl pkcs8 -topk8 -v2 aes256 -passout env:password -in "$work/server.key" -out "$work/encrypted.key"
cat "$work/ca.crt" "$work/server.crt" "$work/encrypted.key" >server-encrypted.pem
openssl pkcs8 -topk8 -v1 PBE-SHA1-3DES -provider legacy -provider default -passout env:password -in "$work/server.key" -out "$work/old.key"
cat "$work/old.key" "$work/server.crt" >server-encrypted-old.pem
export_p12() { openssl pkcs12 -export -name server -inkey "$work/server.key" -in "$work/server.crt" -certfile "$work/ca.crt" -passout env:password "$@"; }
export_p12 -out server.p12
export_p12 -legacy -out server-old.p12
keytool="keytool -noprompt -storepass:env password -keypass:env password"
rm -f server-java.p12 server.jks trust.jks trust-java.p12
import="$keytool -importkeystore -srckeystore server.p12 -srcstorepass:env password"
$import -destkeystore server-java.p12 -deststoretype pkcs12 -deststorepass:env password 2>/dev/null
$import -destkeystore server.jks -deststoretype jks -deststorepass:env password 2>/dev/null
# Bouncy Castle writes indefinite lengths. Its provider is in Debian's libbcprov-java.
rm -f server-bouncy-castle.p12
$import -destkeystore server-bouncy-castle.p12 -deststoretype pkcs12 -deststorepass:env password -destprovidername BC \
    -providerclass org.bouncycastle.jce.provider.BouncyCastleProvider -providerpath /usr/share/java/bcprov.jar 2>/dev/null
$keytool -importcert -alias ca -file ca.pem -keystore trust.jks -storetype jks 2>/dev/null
$keytool -importcert -alias ca -file ca.pem -keystore trust-java.p12 -storetype pkcs12 2>/dev/null
openssl pkcs12 -export -nokeys -in ca.pem -passout env:password -out trust.p12
