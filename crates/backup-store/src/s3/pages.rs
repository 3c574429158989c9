//! Checks each page of a listing before the S3 client reads it.
//!
//! The client takes any XML without a continuation token for the last page. But S3 may answer with the status 200 and an
//! error document, and a proxy may cut a reply short. An export would then give an older state as the newest one.

use async_trait::async_trait;
use http::StatusCode;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use url::form_urlencoded;

use super::foreign_keys::filter_page;

/// Wraps a connector, and the clients that it makes.
#[derive(Debug)]
pub(super) struct CheckedPages<T>(pub(super) T);

impl<T: HttpConnector> HttpConnector for CheckedPages<T> {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let client = self.0.connect(options)?;
        Ok(HttpClient::new(CheckedPages(client)))
    }
}

#[async_trait]
impl HttpService for CheckedPages<HttpClient> {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let query = request.uri().query().unwrap_or_default().as_bytes();
        let parameter = |name| form_urlencoded::parse(query).find(|it| it.0 == name);
        let is_listing = parameter("list-type").is_some();
        let token = parameter("continuation-token").map(|it| it.1.into_owned());
        let response = self.0.execute(request).await?;
        if !is_listing || !response.status().is_success() {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let page = String::from_utf8_lossy(&body.bytes().await?).into_owned();
        // The client repeats the request after either of these.
        match check_page(&page, token.as_deref()) {
            Ok(()) => {}
            Err(BadPage::Error) => head.status = StatusCode::INTERNAL_SERVER_ERROR,
            Err(problem) => return Err(HttpError::new(HttpErrorKind::Interrupted, problem)),
        }
        Ok(HttpResponse::from_parts(head, filter_page(&page).into()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum BadPage {
    #[error("the server has sent an error in place of a listing")]
    Error,
    #[error("the server's listing is cut short, or its reply is not a listing")]
    CutShort,
    #[error("the server's listing is incomplete, and has no token for the next page")]
    NoNextPage,
}

/// `token` is the one that has asked for this page. No XML parser is used, because a key with a control character makes the
/// page invalid XML. Keys cannot contain a tag, since `<` is escaped.
fn check_page(page: &str, token: Option<&str>) -> Result<(), BadPage> {
    let mut tags = page.split('<').skip(1);
    let root = tags.find(|it| !it.starts_with(['?', '!']));
    let root = root.and_then(|it| it.split(['>', ' ', '\t', '\r', '\n']).next());
    let text_of = |name: &str| {
        let (_, rest) = page.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0.trim()).filter(|it| !it.is_empty())
    };
    match root {
        Some("Error") => return Err(BadPage::Error),
        Some(root) if page.trim_end().ends_with(&format!("</{root}>")) => {}
        _ => return Err(BadPage::CutShort),
    }
    match (text_of("IsTruncated"), text_of("NextContinuationToken")) {
        // The same page would come again and again.
        (_, Some(next)) if Some(next) == token => Err(BadPage::NoNextPage),
        (_, Some(_)) | (Some("false"), None) => Ok(()),
        (Some(_), None) => Err(BadPage::NoNextPage),
        (None, None) => Err(BadPage::CutShort),
    }
}

#[cfg(test)]
mod tests {
    use super::{BadPage, check_page};

    fn page(fields: &str) -> String {
        format!(
            "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"s3\">{fields}\
             <Contents><Key>a&lt;IsTruncated&gt;false&lt;</Key></Contents></ListBucketResult>\n"
        )
    }

    #[test]
    fn only_a_page_that_says_so_ends_a_listing() {
        let more = "<IsTruncated>true</IsTruncated>";
        let next = |token| format!("{more}<NextContinuationToken>{token}</NextContinuationToken>");
        for (page, result) in [
            (page("<IsTruncated>false</IsTruncated>"), Ok(())),
            (page(&next("two")), Ok(())),
            (page(&next("one")), Err(BadPage::NoNextPage)),
            (page(&next("")), Err(BadPage::NoNextPage)),
            (page(more), Err(BadPage::NoNextPage)),
            (page(""), Err(BadPage::CutShort)),
            ("<html><p>Log in</p></html>".into(), Err(BadPage::CutShort)),
            (
                "<?xml?>\n  <Error><Code>SlowDown</Code></Error>".into(),
                Err(BadPage::Error),
            ),
        ] {
            assert_eq!(check_page(&page, Some("one")), result, "{page}");
        }
    }

    #[test]
    fn page_that_is_cut_anywhere_is_refused() {
        let whole = page("<IsTruncated>false</IsTruncated>");
        for end in 0..whole.trim_end().len() {
            assert!(check_page(&whole[..end], None).is_err(), "{end}");
        }
    }
}
