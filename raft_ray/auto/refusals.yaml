# The reply to a question that no row answers, by language (ISO 639). The sentences are model-written.
ar: للأسف، ليست لدي معلومات عن ذلك.
bg: За съжаление нямам информация за това.
bn: দুঃখিত, এই বিষয়ে আমার কাছে কোনো তথ্য নেই।
de: Leider habe ich dazu keine Informationen.
el: Δυστυχώς, δεν έχω πληροφορίες για αυτό.
en: Unfortunately, I have no information about that.
es: Lamentablemente, no tengo información sobre eso.
fa: متأسفانه اطلاعاتی در این باره ندارم.
fr: Malheureusement, je n'ai pas d'information à ce sujet.
he: לצערי, אין לי מידע על כך.
hi: क्षमा करें, मेरे पास इस बारे में कोई जानकारी नहीं है।
id: Maaf, saya tidak memiliki informasi tentang itu.
it: Purtroppo non ho informazioni al riguardo.
ja: 申し訳ありませんが、それについての情報はありません。
ko: 죄송하지만 그에 대한 정보가 없습니다.
mr: क्षमस्व, माझ्याकडे याबद्दल माहिती नाही.
nl: Helaas heb ik daar geen informatie over.
pl: Niestety nie mam informacji na ten temat.
ps: بخښنه غواړم، زه په دې اړه معلومات نه لرم.
pt: Infelizmente, não tenho informações sobre isso.
ru: К сожалению, у меня нет информации об этом.
sv: Tyvärr har jag ingen information om det.
sw: Samahani, sina taarifa kuhusu hilo.
ta: மன்னிக்கவும், அது பற்றி என்னிடம் தகவல் இல்லை.
th: ขออภัย ไม่มีข้อมูลเกี่ยวกับเรื่องนี้
tr: Maalesef bu konuda bilgim yok.
uk: На жаль, я не маю інформації про це.
ur: معذرت، میرے پاس اس بارے میں کوئی معلومات نہیں ہیں۔
vi: Rất tiếc, tôi không có thông tin về điều đó.
zh: 抱歉，我没有这方面的信息。
