//! Options that take the name of a file or its content, wherever they stand.

use pontoon_config::value::FileOrContent;

use super::Configuration;

impl Configuration {
    /// Visits each of them: the place of its object, such as `http.middlewares.NAME`, the option there, and its value.
    pub fn each_file(&mut self, mut each: impl FnMut(&str, &str, &mut FileOrContent)) {
        if let Some(tls) = &mut self.tls {
            for (number, pair) in tls.certificates.iter_mut().enumerate() {
                let place = format!("tls.certificates[{number}]");
                each(&place, "certFile", &mut pair.cert_file);
                each(&place, "keyFile", &mut pair.key_file);
            }
            for (name, options) in &mut tls.options {
                let Some(auth) = &mut options.client_auth else { continue };
                let place = format!("tls.options.{name}");
                auth.ca_files.iter_mut().for_each(|file| each(&place, "clientAuth.caFiles", file));
                auth.crl_files
                    .iter_mut()
                    .for_each(|file| each(&place, "clientAuth.crlFiles", file));
            }
            for (name, store) in &mut tls.stores {
                if let Some(pair) = &mut store.default_certificate {
                    let place = format!("tls.stores.{name}");
                    each(&place, "defaultCertificate.certFile", &mut pair.cert_file);
                    each(&place, "defaultCertificate.keyFile", &mut pair.key_file);
                }
            }
        }
        let tcp = self.tcp.iter_mut().flat_map(|tcp| &mut tcp.servers_transports);
        for (name, transport) in tcp {
            let Some(tls) = &mut transport.tls else { continue };
            let place = format!("tcp.serversTransports.{name}");
            tls.root_cas.iter_mut().for_each(|file| each(&place, "tls.rootCAs", file));
            for pair in &mut tls.certificates {
                each(&place, "tls.certificates.certFile", &mut pair.cert_file);
                each(&place, "tls.certificates.keyFile", &mut pair.key_file);
            }
        }
        let Some(http) = &mut self.http else { return };
        for (name, transport) in &mut http.servers_transports {
            let place = format!("http.serversTransports.{name}");
            transport.root_cas.iter_mut().for_each(|file| each(&place, "rootCAs", file));
            for pair in &mut transport.certificates {
                each(&place, "certificates.certFile", &mut pair.cert_file);
                each(&place, "certificates.keyFile", &mut pair.key_file);
            }
        }
        for (name, middleware) in &mut http.middlewares {
            let place = format!("http.middlewares.{name}");
            if let Some(auth) = &mut middleware.basic_auth {
                each(&place, "basicAuth.usersFile", &mut auth.users_file);
            }
            if let Some(auth) = &mut middleware.digest_auth {
                each(&place, "digestAuth.usersFile", &mut auth.users_file);
            }
            if let Some(tls) = middleware.forward_auth.as_mut().and_then(|auth| auth.tls.as_mut()) {
                each(&place, "forwardAuth.tls.ca", &mut tls.ca);
                each(&place, "forwardAuth.tls.cert", &mut tls.cert);
                each(&place, "forwardAuth.tls.key", &mut tls.key);
            }
            let redis = middleware.rate_limit.as_mut().and_then(|limit| limit.redis.as_mut());
            if let Some(tls) = redis.and_then(|redis| redis.tls.as_mut()) {
                each(&place, "rateLimit.redis.tls.ca", &mut tls.ca);
                each(&place, "rateLimit.redis.tls.cert", &mut tls.cert);
                each(&place, "rateLimit.redis.tls.key", &mut tls.key);
            }
        }
    }
}
