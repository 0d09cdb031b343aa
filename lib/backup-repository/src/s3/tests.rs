use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpListener,
    thread::JoinHandle,
    time::Duration,
};

use super::{xml::parse_page, *};
use crate::{Error, Operation, Permits};

/// Serves one answer on each connection. The thread returns the requests.
#[expect(
    clippy::disallowed_methods,
    reason = "a test needs no supervision of its tasks"
)]
fn bucket(answers: &[(&str, &str)]) -> (Client, Permits, JoinHandle<Vec<String>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/b/", listener.local_addr().unwrap());
    let answers = Vec::from_iter(answers.iter().map(|(head, body)| match *head {
        "" => String::new(),
        head => format!(
            "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        ),
    }));
    let serve = move |answer: String| {
        let (mut stream, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(&stream);
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            reader.read_line(&mut request).unwrap();
        }
        let length = request
            .lines()
            .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        reader
            .take(length.unwrap_or(0))
            .read_to_string(&mut request)
            .unwrap();
        stream.write_all(answer.as_bytes()).unwrap();
        request
    };
    let client = Client::open(&url, None).unwrap();
    let permits = move |operation: &Operation, checksum: Option<&str>| {
        let signer = Signer {
            bucket: &url,
            prefix: "p+q/",
            region: "here",
            credentials: Credentials::new("me", "secret"),
        };
        signer.sign(operation, checksum)
    };
    (
        client,
        Box::new(permits),
        std::thread::spawn(move || answers.into_iter().map(serve).collect()),
    )
}

#[test]
fn an_upload_has_a_signed_checksum_and_is_repeated_whole() {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(b"abc").unwrap();
    for upload in [Upload::Bytes("abc".into()), Upload::File(file.into())] {
        let (client, permits, server) =
            bucket(&[("503 x", "<Error><Code>SlowDown</Code></Error>"), ("200 x", "")]);
        client.write(&permits, "a", &upload).unwrap();
        for request in server.join().unwrap() {
            assert!(
                request.starts_with("PUT /b/p%2Bq/a?") && request.ends_with("\r\n\r\nabc"),
                "{request}"
            );
            assert!(
                request.contains("content-md5: kAFQmDzST7DWlj99KOF/cg==")
                    && request.contains("content-md5%3Bhost")
            );
        }
        assert!(permits(&Operation::Write("a".into()), Some("a\nx-amz-acl:public-read")).is_err());
    }
}

#[test]
fn a_wrong_region_is_named_a_redirect_fails_and_no_error_has_the_signature() {
    let (mut client, permits, server) = bucket(&[
        (
            "400 x",
            "<Error><Code>AuthorizationHeaderMalformed</Code><Region>there</Region></Error>",
        ),
        ("301 x\r\nx-amz-bucket-region: far", ""),
        (
            "307 x\r\nlocation: /c",
            "<Error><Code>Moved</Code><Message>X-Amz-Signature</Message></Error>",
        ),
        ("", ""),
    ]);
    client.retry_for(Duration::ZERO);
    let errors = [(); 4].map(|()| client.delete(&permits, "a").unwrap_err());
    for (error, region) in errors.iter().zip(["there", "far"]) {
        let text = error.to_string();
        assert!(
            [region, "region here", "--s3-region"]
                .iter()
                .all(|part| text.contains(part)),
            "{text}"
        );
    }
    assert!(matches!(&errors[2], Error::Refused { code, .. } if code == "Moved"));
    assert!(!format!("{errors:?}").contains("X-Amz"));
    server.join().unwrap();
}

#[test]
fn an_incomplete_page_is_never_taken_for_the_whole_list() {
    let page = r#"<?xml version="1.0"?><ListBucketResult xmlns="urn:s3"><Prefix>p/</Prefix><IsTruncated>true</IsTruncated>
        <NextContinuationToken>t&#43;&amp;</NextContinuationToken><!-- <Contents/> --><Contents id="1"><Key>p/a</Key><Size>7</Size></Contents>
        <CommonPrefixes><Prefix><![CDATA[p/d/]]></Prefix></CommonPrefixes></ListBucketResult>"#;
    let mut found = Vec::new();
    assert_eq!(parse_page(page.as_bytes(), &mut found), Some(Some("t+&".into())));
    assert_eq!(found, [("a".into(), 7), ("d".into(), 0)]);
    for part in [
        "</ListBucketResult>",
        "ListBucket",
        "NextContinuation",
        "Truncated",
        "7",
    ] {
        assert_eq!(parse_page(page.replace(part, "").as_bytes(), &mut found), None);
    }
}

#[test]
fn a_stalled_upload_is_retried_unlike_other_bad_requests() {
    let refusal = |code: &str| crate::Error::Refused {
        status: reqwest::StatusCode::BAD_REQUEST,
        code: code.into(),
    };
    assert!(!refusal("RequestTimeout").is_permanent());
    assert!(refusal("InvalidDigest").is_permanent());
}
